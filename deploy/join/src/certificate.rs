//! Obtains this node's certificate through a Kubernetes CertificateSigningRequest, and stores it in
//! the node's data directory. Kubernetes authenticates the requesting pod.

use crate::files::CREDENTIALS;
use anyhow::Result;
use client::credentials::renewal::{Issuer, refresh, renew_forever};
use client::credentials::{Credentials, Error, REQUESTED_USAGES, Subject, file};
use core::time::Duration;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{
    CertificateSigningRequest, CertificateSigningRequestSpec,
};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ObjectMeta, PostParams};
use kube::{Api, Client};
use std::path::Path;
use tokio::time::{Instant, sleep, timeout};
use types::{ClusterId, NodeId};
use uuid::Uuid;

/// The signer name that Holdfast's controllers serve.
const SIGNER: &str = "holdfast.dev/node";
/// The ConfigMap in which the controllers publish the fingerprint of the current CA.
const CA_CONFIG_MAP: &str = "holdfast-ca";
/// How long start-up waits for a renewal if the node already has a certificate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// A request for the first certificate is repeated after this time without an answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The initial interval between checks whether a request was answered.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node's access to the CA in Holdfast's controllers.
pub struct Controllers {
    requests: Api<CertificateSigningRequest>,
    maps: Api<ConfigMap>,
}

impl Controllers {
    /// Uses the controllers in `namespace`.
    #[must_use]
    pub fn new(kubernetes: Client, namespace: &str) -> Self {
        Self {
            requests: Api::all(kubernetes.clone()),
            maps: Api::namespaced(kubernetes, namespace),
        }
    }

    /// Loads the credentials of node `number` of `cluster` from `directory`. Requests new ones if
    /// they are missing or due.
    ///
    /// # Errors
    /// Only if the node has no credentials yet: a denied request, or an error of the API server or
    /// the operating system.
    pub async fn obtain(
        &self,
        directory: &Path,
        cluster: Uuid,
        number: u64,
    ) -> Result<Credentials> {
        let (path, cluster, subject) =
            (directory.join(CREDENTIALS), ClusterId(cluster), Subject::Node(NodeId(number)));
        let asking = || refresh(self, &path, cluster, subject);
        if file::read(&path).is_ok_and(|old| (old.cluster, old.subject) == (cluster, subject)) {
            // Do not wait long: the controllers may be down and may need this node in order to
            // start.
            if !matches!(timeout(RENEWAL_TIMEOUT, asking()).await, Ok(Ok(_))) {
                tracing::warn!(
                    "the certificate is not renewed yet; renewal continues in the background"
                );
            }
        } else {
            while timeout(REQUEST_TIMEOUT, asking()).await.ok().transpose()?.is_none() {}
        }
        Ok(Credentials::follow(&path)?)
    }

    /// Renews the node's credentials forever.
    pub async fn renew(&self, directory: &Path, cluster: Uuid, number: u64) {
        renew_forever(
            self,
            &directory.join(CREDENTIALS),
            ClusterId(cluster),
            Subject::Node(NodeId(number)),
        )
        .await;
    }
}

fn unreachable_ca(error: kube::Error) -> Error {
    Error::Unreachable(error.into())
}

impl Issuer for Controllers {
    async fn ca(&self) -> Result<Option<String>, Error> {
        let published = self.maps.get_opt(CA_CONFIG_MAP).await.map_err(unreachable_ca)?;
        Ok(published.and_then(|published| published.data?.remove("fingerprint")))
    }

    async fn sign(&self, request: &str) -> Result<String, Error> {
        let name = format!("holdfast-{}", Uuid::new_v4());
        let object = CertificateSigningRequest {
            metadata: ObjectMeta { name: Some(name.clone()), ..ObjectMeta::default() },
            spec: CertificateSigningRequestSpec {
                request: ByteString(request.into()),
                signer_name: SIGNER.to_owned(),
                usages: Some(REQUESTED_USAGES.map(str::to_owned).to_vec()),
                ..CertificateSigningRequestSpec::default()
            },
            status: None,
        };
        self.requests.create(&PostParams::default(), &object).await.map_err(unreachable_ca)?;
        tracing::info!(request = name, "waiting for a certificate from Holdfast's controllers");
        let asked = Instant::now();
        loop {
            let status =
                self.requests.get(&name).await.map_err(unreachable_ca)?.status.unwrap_or_default();
            if let Some(denied) = status.conditions.iter().flatten().find(|c| c.type_ == "Denied") {
                return Err(Error::Refused(denied.message.clone().unwrap_or_default()));
            }
            if let Some(certificate) = status.certificate {
                return Ok(String::from_utf8_lossy(&certificate.0).into_owned());
            }
            sleep(POLL_INTERVAL.max(asked.elapsed() / 20)).await;
        }
    }
}
