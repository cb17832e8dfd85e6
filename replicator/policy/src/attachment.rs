//! Translates the applied state for an attachment on this node (R2).

use core::net::SocketAddr;
use core::time::Duration;
use engine::{IsrAnswer, IsrView, MemberSpec};
use metadata::{
    Attachment, Command, Done, NodeStatus, Outcome, Refused, Replica, ReplicaState, State, Volume,
};
use types::{EngineInstance, Epoch, IsrVersion, NodeId, ReplicaId, VolumeId};

/// Whether `volume` is currently granted to this engine under this epoch.
#[must_use]
pub fn is_ours(state: &State, volume: VolumeId, epoch: Epoch, instance: EngineInstance) -> bool {
    state.volumes.get(&volume).is_some_and(|record| {
        record.epoch == epoch
            && matches!(&record.attachment,
                Attachment::Attaching { instance: at, .. } | Attachment::Attached { instance: at, .. }
                if *at == instance)
    })
}

/// The version of `isr`, if the engine `instance` has activated `volume` with it. An attach whose
/// `Activate` has timed out asks this of a state that has caught up since.
#[must_use]
pub fn activated(
    state: &State,
    volume: VolumeId,
    instance: EngineInstance,
    isr: &[ReplicaId],
) -> Option<IsrVersion> {
    let record = state.volumes.get(&volume)?;
    let active =
        matches!(record.attachment, Attachment::Attached { instance: at, .. } if at == instance);
    (active && record.isr == isr.iter().copied().collect()).then_some(record.isr_version)
}

/// A replica's pool has no record, or one without a valid address.
pub(crate) struct NoAddress;

/// The address at which node `here` reaches `replica`, or `None` if the replica is on that node.
pub(crate) fn data_address(
    state: &State,
    replica: &Replica,
    here: NodeId,
) -> Result<Option<SocketAddr>, NoAddress> {
    if replica.node == here {
        return Ok(None);
    }
    let pool = state.pool(replica.location()).ok_or(NoAddress)?;
    let address = pool.data_address.parse().map_err(|_| NoAddress)?;
    Ok(Some(address))
}

/// The ready replicas of a volume, in the form that an engine on node `here` needs. A paused
/// replica is left out, which stops its resync.
#[must_use]
pub fn members(state: &State, volume: &Volume, here: NodeId) -> Vec<MemberSpec> {
    volume
        .replicas
        .values()
        .filter(|replica| replica.state == ReplicaState::Ready)
        .filter(|replica| !replica.paused || volume.isr.contains(&replica.replica))
        .filter_map(|replica| {
            let address = data_address(state, replica, here).ok()?;
            Some(MemberSpec {
                replica: replica.replica,
                incarnation: replica.incarnation,
                sealed: replica.sealed,
                node: replica.node,
                pool: replica.pool,
                address,
                in_isr: volume.isr.contains(&replica.replica),
                is_new: replica.is_new() && !volume.isr.contains(&replica.replica),
                node_down: state.is_unavailable(replica),
                seed: replica.seed,
            })
        })
        .collect()
}

/// The answer for an engine, from the outcome of its ISR change alone. It does not depend on this
/// node's Raft log, which may be on the very disk that has stalled. `None` if the outcome does not
/// name the ISR.
#[must_use]
pub fn answer(outcome: &Outcome) -> Option<IsrAnswer> {
    match outcome {
        Ok(Done::Isr { isr_version, isr } | Done::NotGrown { isr_version, isr, .. })
        | Err(Refused::IsrChanged { current: isr_version, isr, .. }) => {
            Some(IsrAnswer::View(IsrView {
                version: *isr_version,
                isr: isr.iter().copied().collect(),
            }))
        }
        Err(Refused::Superseded { .. } | Refused::NoVolume { .. }) => Some(IsrAnswer::Superseded),
        _ => None,
    }
}

/// The answer for an engine whose ISR change has been decided. `state` must include that decision.
/// If it has a newer ISR of the same epoch, that is equally valid.
#[must_use]
pub fn decided(state: &State, volume: VolumeId, epoch: Epoch) -> IsrAnswer {
    match state.volumes.get(&volume) {
        Some(record) if record.epoch == epoch => IsrAnswer::View(IsrView {
            version: record.isr_version,
            isr: record.isr.iter().copied().collect(),
        }),
        _ => IsrAnswer::Superseded,
    }
}

/// Like [`decided`], for a change whose answer has not arrived although it may have been applied.
/// Returns `None` while the ISR is still at the `expected` version.
#[must_use]
pub fn decided_since(
    state: &State,
    volume: VolumeId,
    epoch: Epoch,
    expected: IsrVersion,
) -> Option<IsrAnswer> {
    let record = state.volumes.get(&volume)?;
    let changed = record.epoch == epoch && record.isr_version > expected;
    changed.then(|| decided(state, volume, epoch))
}

/// The command that records an [`engine::Output::ReplicaFailed`].
#[must_use]
pub const fn failure(replica: ReplicaId, reason: String, rolled_back: bool) -> Command {
    if rolled_back {
        Command::ReplicaRolledBack { replica, reason }
    } else {
        Command::ReplicaFailed { replica, reason }
    }
}

/// What to do after a refused `BeginAttach`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterRefusal {
    /// The attachment has changed since the state was read. Read it again and retry at once.
    Recheck,
    /// The obstacle is temporary: the volume is being fenced, sealed, created, imported or
    /// snapshotted, or this node has only just come back. Wait until the [`Situation`] changes.
    Wait,
    /// Return the error to the caller.
    Fail,
}

/// Decides how an attach reacts to `refused`.
#[must_use]
pub const fn after_refusal(refused: &Refused) -> AfterRefusal {
    match refused {
        Refused::Superseded { .. } => AfterRefusal::Recheck,
        Refused::NeedsFence { .. }
        | Refused::NeedsSeal { .. }
        | Refused::Creating { .. }
        | Refused::Populating { .. }
        | Refused::AttachedInternally { .. }
        | Refused::NodeIsDown { .. }
        | Refused::NotRegistered { .. } => AfterRefusal::Wait,
        // This includes `Reverting`: a waiting attach would keep its own node from carrying out the revert.
        _ => AfterRefusal::Fail,
    }
}

/// A waiting attach retries at this interval even if nothing seems to have changed. Its state may
/// lag behind the leader's, so it may never see the situation that caused the refusal.
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Everything that an attach depends on. A waiting attach retries when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Situation<'s> {
    record: Option<&'s Volume>,
    attached_node_down: bool,
    up: bool,
}

/// The situation of an attach of `volume` on node `here`.
#[must_use]
pub fn situation(state: &State, volume: VolumeId, here: NodeId) -> Situation<'_> {
    let record = state.volumes.get(&volume);
    let node = record.and_then(|record| record.attachment.attached_node());
    Situation {
        record,
        attached_node_down: node.is_some_and(|node| state.is_down(node)),
        up: state.nodes.get(&here).is_some_and(|node| node.status == NodeStatus::Up),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::{Cluster, VOLUME, replica};

    /// Found by the simulator: the attached node had died, and the next attach chose the older image.
    #[test]
    fn rolled_back_replica_leaves_the_isr_of_an_attached_volume() {
        for (attached, rebooted, stays) in [(1, false, false), (2, true, false), (2, false, true)] {
            let mut cluster = Cluster::new();
            cluster.volume(&[1, 2]);
            cluster.attach(attached);
            let same = cluster.state.volumes[&VOLUME].replicas[&replica(1)].boot;
            let boot = if rebooted { types::BootId::from_bytes([9; 16]) } else { same };
            cluster.done(Command::Rejoin { node: NodeId(1), rolled_back: true, boots: vec![boot] });
            assert_eq!(cluster.state.volumes[&VOLUME].isr.contains(&replica(1)), stays);
        }
    }

    #[test]
    fn activation_is_noticed_without_its_answer() {
        let mut cluster = Cluster::attached(&[1, 2]);
        let version = cluster.isr_version();
        let isr = [replica(2), replica(1)];
        let Volume { epoch, attachment, .. } = cluster.state.volumes[&VOLUME].clone();
        let ours = attachment.instance().unwrap();
        let other = EngineInstance::from_bytes([99; 16]);
        assert_eq!(activated(&cluster.state, VOLUME, ours, &isr), Some(version));
        assert_eq!(activated(&cluster.state, VOLUME, other, &isr), None);
        assert_eq!(activated(&cluster.state, VOLUME, ours, &isr[..1]), None);
        cluster.done(Command::NodeDown { node: NodeId(1) });
        cluster.done(Command::Fence { volume: VOLUME, expected_epoch: epoch });
        assert_eq!(activated(&cluster.state, VOLUME, ours, &isr), None);
    }

    #[test]
    fn outcome_alone_tells_the_current_isr() {
        let mut cluster = Cluster::new();
        cluster.volume(&[1, 2]);
        let epoch = cluster.attach(1);
        let isr_version = cluster.isr_version();
        // The change, its duplicate, and another change of the same version.
        for remove in [vec![replica(2)], vec![replica(2)], vec![]] {
            let outcome =
                cluster.apply(Command::ShrinkIsr { volume: VOLUME, epoch, isr_version, remove });
            let view = IsrView { version: isr_version.next(), isr: vec![replica(1)] };
            assert_eq!(answer(&outcome), Some(IsrAnswer::View(view)));
        }
    }

    /// Regression test for simulator seed 561796: an engine never learned that the replica it was
    /// waiting for had left the ISR, and failed an I/O two seconds later.
    #[test]
    fn isr_change_is_noticed_without_its_answer() {
        let mut cluster = Cluster::new();
        cluster.volume(&[1, 2]);
        let epoch = cluster.attach(1);
        let expected = cluster.isr_version();
        let since =
            |cluster: &Cluster, epoch| decided_since(&cluster.state, VOLUME, epoch, expected);
        assert_eq!(since(&cluster, epoch), None);
        let remove = vec![replica(2)];
        cluster.done(Command::ShrinkIsr { volume: VOLUME, epoch, isr_version: expected, remove });
        let isr = vec![replica(1)];
        let now = IsrView { version: cluster.isr_version(), isr };
        assert_eq!(since(&cluster, epoch), Some(IsrAnswer::View(now)));
        assert_eq!(since(&cluster, Epoch(0)), None);
    }
}
