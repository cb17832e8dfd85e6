//! The part of the state of `holdfast claim move` that a diagnosis reads
//! (docs/internals/decisions/switching.md).

use crate::condition::Condition;
use crate::finding::Finding;
use crate::kubernetes::Kubernetes;
use k8s_openapi::api::core::v1::PersistentVolume;
use resources::meta::annotation;
use serde::{Deserialize, Serialize};

/// On the old PersistentVolume, the [`MoveStatus`] as JSON. On the claim, a sentence for its owner.
pub const ANNOTATION: &str = "holdfast.dev/move";

/// The steps of a move. Each can be repeated.
///
/// ```text
/// Copying ─▶ Stopping ─▶ Completing ─▶ Exchanging ─▶ Starting ─▶ Moved ─▶ Finishing
///    └──────────┴───────────┤              └────────────┴─────┬────┘  --finish
///       --undo, or a failed ▼ copy                     --undo ▼
///                       Cancelling ◀───────────────────── Reverting
/// ```
///
/// Until the claim is deleted in `Exchanging`, a move returns to `Stopping` if a pod may have run since, which
/// includes every interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The data are copied while the application runs.
    Copying,
    /// New pods are held, and the running ones are stopped.
    Stopping,
    /// The rest is copied and verified.
    Completing,
    /// The claim is recreated on the new volume.
    Exchanging,
    /// The held pods are released.
    Starting,
    /// The application uses the new volume, and the old one is kept.
    Moved,
    /// The old volume is given up.
    Finishing,
    /// The pods are stopped, and the claim is recreated on the old volume.
    Reverting,
    /// The pods are released, and the new volume is given up or set aside.
    Cancelling,
}

impl Phase {
    /// Whether the claim's pods may be stopped, and stay so until the command is run again.
    #[must_use]
    pub const fn holds_pods(self) -> bool {
        !matches!(self, Self::Copying | Self::Moved | Self::Finishing)
    }
}

/// How far the move of a claim is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    pub namespace: String,
    /// The claim's name.
    pub claim: String,
    /// The name of the old StorageClass.
    pub from: String,
    /// The name of the new StorageClass.
    pub to: String,
    pub phase: Phase,
}

impl MoveStatus {
    /// The claim as `namespace/name`.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.claim)
    }

    fn finding(&self) -> Finding {
        let claim = self.full_name();
        let pods = if self.phase.holds_pods() { "its pods are held" } else { "its pods can run" };
        let text = format!(
            "the move of claim {claim} to class {} is at the step {:?}, and {pods}",
            self.to, self.phase
        );
        let finding = Finding::new(Condition::MoveIncomplete, text).naming("CLAIM", &claim);
        Finding { claims: vec![claim], ..finding }
    }
}

/// Whether `volume` is the old one of a move that was neither finished nor undone.
#[must_use]
pub fn is_being_left(volume: &PersistentVolume) -> bool {
    annotation(volume, ANNOTATION).is_some()
}

/// The moves that are running or were interrupted. The claims are not read, because their owners can write them.
pub(crate) fn findings(kubernetes: &Kubernetes) -> impl Iterator<Item = Finding> {
    kubernetes.all::<PersistentVolume>().filter_map(|volume| {
        let status: MoveStatus = serde_json::from_str(annotation(volume, ANNOTATION)?).ok()?;
        (status.phase != Phase::Moved).then(|| status.finding())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::reduce;
    use serde_json::json;

    fn with_move(phase: &str) -> Kubernetes {
        let status =
            json!({"namespace": "shop", "claim": "db", "from": "a", "to": "b", "phase": phase});
        let annotations = json!({ANNOTATION: status.to_string()});
        let volume = json!({"metadata": {"name": "old", "annotations": annotations}});
        let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
        Kubernetes { objects: Vec::from_iter(reduce(volume.into(), None)), log_tails: Vec::new() }
    }

    #[test]
    fn move_is_reported_until_the_application_has_the_new_volume() {
        let found = Vec::from_iter(findings(&with_move("Exchanging")));
        assert!(found[0].text.ends_with("Exchanging, and its pods are held"), "{found:?}");
        assert!(found[0].next.contains("`holdfast claim move shop/db`"), "{found:?}");
        assert_eq!(findings(&with_move("Moved")).count(), 0);
    }
}
