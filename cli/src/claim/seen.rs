//! Reads the objects of a move, from which its next step follows.

use super::record::Record;
use super::{claims, hold, pods};
use crate::connection::kubectl::Kubectl;
use anyhow::Result;
use health::kubernetes::has_terminated;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim as Claim, Pod};
use resources::meta;

pub struct Seen {
    pub record: Record,
    /// Whichever claim has the application's name now.
    pub claim: Option<Claim>,
    pub temporary: Option<Claim>,
    pub copier: Option<Pod>,
    /// The application's pods that name the claim, in any state.
    pub pods: Vec<Pod>,
    /// The pods that have measured the claim for a plan, and whose command was killed.
    pub surveyors: Vec<Pod>,
}

impl Seen {
    /// Returns `None` if the move has ended.
    ///
    /// The record is read last. A claim is deleted only if it is unchanged since it was read here, so a
    /// command that was suspended cannot delete it for a phase that another command has ended.
    pub async fn read(kubectl: &Kubectl, known: &Record) -> Result<Option<Self>> {
        let namespace = &known.status.namespace;
        let name = known.object_name();
        let claim_names = [known.status.claim.as_str(), &name];
        let (claims, pods) = tokio::try_join!(
            kubectl.namespaced::<Claim>(namespace).query_existing(&claim_names),
            kubectl.namespaced::<Pod>(namespace).query_list()
        )?;
        let Some(record) = known.reload(kubectl).await? else { return Ok(None) };
        Ok(Some(Self {
            claim: claims.iter().find(|claim| meta::name(*claim) == record.status.claim).cloned(),
            temporary: claims.iter().find(|claim| meta::name(*claim) == name).cloned(),
            copier: pods.iter().find(|pod| meta::name(*pod) == name).cloned(),
            pods: pods::of_claim(&pods, &record.status.full_name()),
            surveyors: pods::own_of_claim(&pods, &record.status.full_name())
                .filter(|pod| meta::name(*pod) != name)
                .cloned()
                .collect(),
            record,
        }))
    }

    /// The claim with which the move began, unless its deletion has begun.
    pub fn original(&self) -> Option<&Claim> {
        self.claim.as_ref().filter(|claim| {
            meta::uid(*claim) == self.record.details.claim_uid
                && claim.metadata.deletion_timestamp.is_none()
        })
    }

    /// Whether the application's claim is bound to `volume`, and is not being deleted.
    pub fn is_bound_to(&self, volume: &str) -> bool {
        self.claim.as_ref().is_some_and(|claim| claims::is_bound_to(claim, volume))
    }

    /// The pods that may write to the volume, now or later.
    pub fn writers(&self) -> Vec<&Pod> {
        let gate = hold::gate(&self.record);
        self.pods.iter().filter(|pod| !has_terminated(pod) && !pods::has_gate(pod, &gate)).collect()
    }
}
