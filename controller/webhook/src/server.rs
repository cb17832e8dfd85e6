//! The HTTPS server that answers the API server's AdmissionReviews.
//!
//! The review of a new pod causes no call to Kubernetes or Holdfast. The answer comes from the last
//! view of the cluster and from a watch cache of pods, and both can be behind:
//!
//! | state | answer |
//! |---|---|
//! | no view, or one older than [`MAX_VIEW_AGE`] | the pod is not changed |
//! | the claim was bound after the view was taken | that claim is ignored |
//! | the pod cache is not synced, or its watch failed | preferred nodes only; the pod is not pinned |
//! | the volume's user was just deleted | see [`Placement::advice`] |
//!
//! If a pod is still pinned or scheduled to the wrong node, [`crate::reschedule`] deletes it.

use crate::admission::{Candidate, answer};
use crate::advice::Advice;
use crate::certificate::{CertificateError, Identity, RENEW_AFTER};
use crate::drain::{Drains, review_creation, review_eviction};
use crate::review::{Reply, Review};
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use core::net::SocketAddr;
use core::time::Duration;
use k8s::{Cache, CallError, EventSpec, Kubernetes, PodView, Published, View};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use listener::Limits;
use std::io;
use std::sync::Arc;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_rustls::rustls::ServerConfig;

#[cfg(test)]
mod tests;

/// The API server waits up to 8 s for an answer, and etcd stores objects of up to 1.5 MiB. There is no
/// keep-alive, because a kept connection could lead to an instance that is down.
const LIMITS: Limits = Limits {
    connections: 32,
    pending: 64,
    handshake_timeout: Duration::from_secs(2),
    header_timeout: Duration::from_secs(2),
    keep_alive: None,
    lifetime: Duration::from_secs(8),
    body_bytes: 2 << 20,
};
/// An older view of the cluster is not used.
const MAX_VIEW_AGE: Duration = Duration::from_secs(10);
/// Time that the pod cache gets to catch up before a pod is pinned.
const PIN_DELAY: Duration = Duration::from_millis(50);
/// Delay before the pods are listed again after their watch failed.
const WATCH_BACKOFF: Duration = Duration::from_secs(2);
/// Interval between checks that the API server trusts this instance's certificate.
const TRUST_INTERVAL: Duration = Duration::from_secs(10);

/// Why the webhook could not start.
#[derive(Debug, Error)]
pub enum ServeError {
    #[error("cannot listen on {0}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

/// Places new pods near their volumes. Clones share their state.
#[derive(Clone)]
pub struct Placement {
    seen: watch::Receiver<Published>,
    /// Scheduled pods that mount a claim.
    pods: Cache<PodView>,
    here: String,
}

impl Placement {
    /// Uses the state that is published to `seen`. `here` is the name of this node.
    pub fn new(seen: watch::Receiver<Published>, here: String) -> Self {
        Self { seen, pods: Cache::default(), here }
    }

    pub(crate) fn kubernetes(&self) -> Kubernetes {
        self.seen.borrow().kubernetes.clone()
    }

    /// The latest view of the cluster, unless it is older than [`MAX_VIEW_AGE`].
    pub(crate) fn view(&self) -> Option<Arc<View>> {
        let seen = self.seen.borrow();
        let (_, view) = seen.view.as_ref().filter(|(at, _)| at.elapsed() < MAX_VIEW_AGE)?;
        Some(Arc::clone(view))
    }

    /// The scheduled pods that mount a claim, unless the cache is not synced.
    pub(crate) fn pods(&self) -> Option<Vec<PodView>> {
        Some(self.pods.all()?.into_values().collect())
    }

    pub(crate) async fn emit(&self, note: EventSpec) -> Result<(), CallError> {
        self.kubernetes().emit(&note, &self.here, Timestamp::now()).await
    }

    /// Serves the webhook on `address`, with a certificate for the DNS name `name`. With `drains`,
    /// it also reviews guard pods. Returns only if it cannot start.
    pub async fn serve(
        self,
        address: SocketAddr,
        name: String,
        drains: Option<Drains>,
    ) -> Result<(), ServeError> {
        let explain = |error| ServeError::Listen(address, error);
        let socket = listener::bind(address).await.map_err(explain)?;
        let identity = Identity::new(&name)?;
        let config = watch::Sender::new(Arc::clone(&identity.config));
        tokio::spawn(self.clone().maintain_certificate(name, identity, config.clone()));
        tokio::spawn(self.clone().watch_pods());
        let handshake = move |stream| listener::tls(Arc::clone(&config.borrow()), stream);
        let mut router = self.router();
        if let Some(drains) = drains {
            router = router
                .route("/guard-creation", post(review_creation))
                .route("/guard-eviction", post(review_eviction).with_state(drains));
        }
        listener::serve(socket, LIMITS, handshake, router).await;
        Ok(())
    }

    fn router(self) -> Router {
        Router::new()
            .route("/", post(admit))
            .route("/default-scheduler", post(crate::scheduler::use_default))
            .route("/gate-pod/{name}", post(crate::hold::gate_pod))
            .route("/refuse-claim", post(crate::hold::refuse_claim))
            .with_state(self)
    }

    /// Keeps the pod cache current, or empty while that is not possible.
    async fn watch_pods(mut self) {
        loop {
            let kubernetes = self.kubernetes();
            let generation = kubernetes.generation();
            // The publisher reconnects when a node goes down, since this watch may be
            // connected to an API server on that node.
            let reconnected = async {
                self.seen.wait_for(|seen| seen.kubernetes.generation() != generation).await.is_ok()
            };
            let backoff = tokio::select! {
                () = kubernetes.watch_pods_with_claims(self.pods.clone()) => WATCH_BACKOFF,
                true = reconnected => Duration::ZERO,
            };
            self.pods.clear();
            sleep(backoff).await;
        }
    }

    /// Renews the certificate when it is due, and keeps it in the webhook's `caBundle`.
    async fn maintain_certificate(
        self,
        name: String,
        mut identity: Identity,
        config: watch::Sender<Arc<ServerConfig>>,
    ) {
        let mut created = Instant::now();
        loop {
            if created.elapsed() >= RENEW_AFTER {
                match Identity::new(&name) {
                    Ok(renewed) => {
                        identity = renewed;
                        created = Instant::now();
                    }
                    Err(error) => tracing::error!(%error, "cannot renew the webhook's certificate"),
                }
            }
            match self.kubernetes().trust(crate::CONFIGURATION, &identity.pem).await {
                // A new certificate is served only after the API server trusts it.
                Ok(()) => drop(config.send_replace(Arc::clone(&identity.config))),
                Err(error) => {
                    tracing::warn!(%error, "cannot update the webhook's caBundle; new pods may not be placed near their volumes");
                }
            }
            sleep(TRUST_INTERVAL).await;
        }
    }

    /// The placement of a new pod.
    ///
    /// A pod is often created because its predecessor was just deleted, and the controller that
    /// creates it may get that news before this cache does. Pinning the pod to the predecessor's
    /// node would be wrong, so a pin is computed again after [`PIN_DELAY`].
    async fn advice(&self, candidate: &Candidate) -> Advice {
        let advice = self.cached_advice(candidate);
        if advice.pinned.is_none() {
            return advice;
        }
        sleep(PIN_DELAY).await;
        self.cached_advice(candidate)
    }

    fn cached_advice(&self, candidate: &Candidate) -> Advice {
        let Some(view) = self.view() else { return Advice::default() };
        let id = candidate.id();
        let mut others = self.pods.in_namespace(&id.namespace).unwrap_or_default();
        // A StatefulSet reuses pod names: a cached pod with the same name no longer exists.
        others.retain(|other| other.id.name != id.name);
        candidate.advice(&others, &view)
    }
}

/// Answers an AdmissionReview. The pod is always allowed.
async fn admit(
    State(placement): State<Placement>,
    body: Bytes,
) -> Result<Reply, (StatusCode, String)> {
    let Review { request } = serde_json::from_slice(&body).map_err(|error| {
        (StatusCode::BAD_REQUEST, format!("not an AdmissionReview of admission.k8s.io/v1: {error}"))
    })?;
    let candidate =
        request.object.decode::<Pod>().and_then(|pod| Candidate::of(pod, &request.namespace));
    let advice = match candidate {
        Some(candidate) => {
            let advice = placement.advice(&candidate).await;
            tracing::debug!(request.namespace, pod = candidate.id().name, ?advice, "placed a pod");
            advice
        }
        None => Advice::default(),
    };
    Ok(answer(&request, &advice))
}
