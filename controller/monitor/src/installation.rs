//! One round on Kubernetes: reads its objects beside the cluster, and writes the Events.

use crate::announcer::Announcer;
use crate::listing::Listing;
use crate::messages::{self, Message, Subject};
use crate::report::Report;
use health::binding::unbound;
use health::kubernetes::{DIAGNOSIS_REPORTER, Kubernetes};
use health::why::waiting_namespaces;
use health::{Observation, Observer, has_stuck_pods};
use k8s::{CallError, EventSpec, EventTarget, PodId, Published, Refusals};
use k8s_openapi::api::core::v1::{
    self as core_api, Node, PersistentVolume, PersistentVolumeClaim, Pod,
};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use resources::meta::{name, namespace, uid};
use std::collections::BTreeSet;
use tokio::sync::watch;
use tokio::time::Instant;

/// The most namespaces whose Events, and likewise whose pods, one round lists.
const MAX_NAMESPACES: usize = 32;

/// Holdfast's installation on Kubernetes, as one `holdfast-web` pod sees it.
pub struct Installation {
    /// Supplies a client of an API server that is up.
    pub published: watch::Receiver<Published>,
    /// Holdfast's namespace.
    pub namespace: String,
    /// The name of this pod.
    pub pod: String,
    /// The name of its node.
    pub node: String,
}

/// The ids of the volumes that lacked a PersistentVolume in the last round. One that is being created or
/// deleted may seem so once, because the two are not read at the same moment.
#[derive(Default)]
pub struct Suspects(BTreeSet<String>);

impl Suspects {
    /// Sets [`Observation::unbound`] to the volumes that are suspect for the second time.
    pub fn confirm(&mut self, seen: &mut Observation, kubernetes: &Kubernetes) {
        let objects = Vec::from_iter(kubernetes.all::<PersistentVolume>().cloned());
        let mut volumes = unbound(&seen.cluster.volumes, &objects, &seen.cluster);
        let ids = volumes.iter().map(|volume| volume.volume_id.clone()).collect();
        let before = core::mem::replace(&mut self.0, ids);
        volumes.retain(|volume| before.contains(&volume.volume_id));
        seen.unbound = volumes;
    }
}

impl Installation {
    fn api(&self) -> k8s::Kubernetes {
        self.published.borrow().kubernetes.clone()
    }

    /// If a call to Kubernetes fails, all its objects are left out, because a part would mislead.
    pub(crate) async fn examine(&self, observer: &mut Observer, suspects: &mut Suspects) -> Report {
        match self.examine_completely(observer, suspects).await {
            Ok(report) => report,
            Err(error) => {
                tracing::warn!(%error, "the diagnosis leaves out Kubernetes' objects");
                let report = Report::new(observer.observe().await, Kubernetes::default());
                Report { left_out: Some(error.to_string()), ..report }
            }
        }
    }

    async fn examine_completely(
        &self,
        observer: &mut Observer,
        suspects: &mut Suspects,
    ) -> Result<Report, CallError> {
        let api = self.api();
        let listing = Listing { api: &api, namespace: &self.namespace };
        let refused_pods = Refusals::new(api.clone(), self.namespace.clone()).read().await?;
        // Kubernetes is read first, so that every claim seen as bound already has its volume in Raft.
        let mut kubernetes = listing.essentials().await?;
        let mut seen = Observation { refused_pods, ..observer.observe().await };
        suspects.confirm(&mut seen, &kubernetes);
        let waiting = waiting_namespaces(&kubernetes).into_iter().take(MAX_NAMESPACES);
        let mut namespaces: BTreeSet<String> = waiting.map(str::to_owned).collect();
        if has_stuck_pods(&seen, &kubernetes) {
            namespaces.insert(self.namespace.clone());
        }
        for namespace in &namespaces {
            listing.add_warnings(&mut kubernetes, namespace).await?;
        }

        let mut report = Report::new(seen, kubernetes);
        let claims = report.diagnosis.findings.iter().flat_map(|finding| &finding.claims);
        let namespaces: BTreeSet<&str> =
            claims.filter_map(|claim| Some(claim.split_once('/')?.0)).collect();
        if namespaces.is_empty() {
            return Ok(report);
        }
        for namespace in namespaces.into_iter().take(MAX_NAMESPACES) {
            // These only name the users of the claims.
            if listing.add_pods(&mut report.kubernetes, namespace).await.is_err() {
                break;
            }
        }
        Ok(Report::new(report.seen, report.kubernetes))
    }

    /// Writes the Events that are due, if it is this pod's turn. One that fails is tried in the next round.
    ///
    /// `announcer` is dropped when the turn may have passed to another pod, whose Events it would miss.
    pub(crate) async fn announce(&self, announcer: &mut Option<Announcer>, report: &Report) {
        let Some(speaker) = messages::speaker(report).filter(|pod| name(*pod) == self.pod) else {
            *announcer = None;
            return;
        };
        let announcer = match announcer {
            Some(announcer) => announcer,
            None => match self.earlier_events().await {
                Ok(events) => announcer.insert(Announcer::continuing(events, Instant::now())),
                Err(error) => return tracing::warn!(%error, "cannot read the earlier Events"),
            },
        };
        for (subject, message) in announcer.due(report, Instant::now()) {
            if let Some(target) = target(&subject, &report.kubernetes, speaker)
                && let Err(error) = self.emit(target, &message).await
            {
                tracing::warn!(%error, ?subject, "cannot announce a finding");
                // A namespace that is being deleted refuses Events, and must not hold up the others.
                if error.code() != Some(403) {
                    return;
                }
            }
            announcer.record(subject, &message, Instant::now());
        }
    }

    async fn earlier_events(&self) -> Result<Vec<core_api::Event>, CallError> {
        let ours =
            ListParams::default().fields(&format!("reportingComponent={DIAGNOSIS_REPORTER}"));
        self.api().namespaced("").list(&ours).await
    }

    async fn emit(&self, target: EventTarget, message: &Message) -> Result<(), CallError> {
        let spec = EventSpec {
            subject: target,
            reason: message.reason().into(),
            text: message.text.clone(),
            warning: message.topic.is_some(),
        };
        let mut event = spec.event(&self.node, Timestamp::now());
        // Identical Events are usually merged, which would hide a second outage behind the end of the first.
        event.metadata.name = None;
        event.metadata.generate_name = Some("holdfast-diagnosis-".into());
        event.action = Some("Diagnose".into());
        event.reporting_controller = Some(DIAGNOSIS_REPORTER.into());
        self.api().namespaced::<Event>(spec.subject.namespace()).create(&event).await?;
        Ok(())
    }
}

/// `None` if the object does not exist in Kubernetes.
fn target(subject: &Subject, kubernetes: &Kubernetes, speaker: &Pod) -> Option<EventTarget> {
    Some(match subject {
        Subject::Cluster(_) => EventTarget::Pod(PodId {
            namespace: namespace(speaker).into(),
            name: name(speaker).into(),
            uid: uid(speaker).into(),
        }),
        Subject::Node(node) => {
            EventTarget::Node(node.clone(), uid(kubernetes.find::<Node>(node)?).into())
        }
        Subject::Claim(claim) => {
            let claim = kubernetes.find::<PersistentVolumeClaim>(claim)?;
            EventTarget::Claim(namespace(claim).into(), name(claim).into(), uid(claim).into())
        }
    })
}
