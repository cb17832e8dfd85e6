//! Accepts the loss of the blocks that a scrub could read on no replica.

use crate::attach::part::{Attacher, COMMAND_TIMEOUT};
use crate::convert::node_name;
use crate::node::Node;
use crate::status::written;
use engine::LostAction;
use metadata::{ClusterVersion, Command, State};
use std::collections::BTreeSet;
use tonic::Status;
use types::plant::{Bug, planted};
use types::{BlockOp, ErrorCode, LostBlocks, SnapshotId, VolumeId};

/// Refuses unless a scrub of `compared` replicas has included every one that may have a lost block (R37).
pub(super) async fn check_all_present(
    node: &Node,
    volume: VolumeId,
    compared: u32,
) -> Result<(), Status> {
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    let absent = state.absent_copies(record);
    if !absent.is_empty() && !planted(Bug::AcceptWithoutReplica) {
        let places = absent.iter().map(|(owner, replica)| {
            format!("of volume {} on {}", owner.name, node_name(&state, replica.node))
        });
        return Err(Status::failed_precondition(ErrorCode::ReplicaNotEligible.tag(format!(
            "nothing was changed: the replica {} is not in sync, and may have the lost blocks intact. \
             Bring it back and wait for its resync, which repairs them. To give up on it instead, repeat \
             the command with --force",
            Vec::from_iter(places).join(" and "),
        ))));
    }
    if record.isr.len() > compared as usize {
        return Err(Status::aborted(ErrorCode::ConcurrentOperation.tag(
            "nothing was changed: a replica has returned during the scrub, and may repair the lost blocks; \
             repeat the command",
        )));
    }
    Ok(())
}

/// Refuses if accepting the losses of `snapshots` would leave a replica unable to join the ISR. Only from
/// cluster version 4 on does the acceptance have such a replica rebuilt.
fn check_version(
    state: &State,
    volume: VolumeId,
    snapshots: &BTreeSet<SnapshotId>,
) -> Result<(), Status> {
    if state.version >= ClusterVersion::LAST_COPY {
        return Ok(());
    }
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    // An unavailable replica is replaced in any case, and its node may be what prevents finalizing.
    let mut lacking = state.former_members_lacking(record, snapshots);
    let Some(replica) = lacking.find(|replica| !state.is_unavailable(replica)) else {
        return Ok(());
    };
    Err(Status::failed_precondition(ErrorCode::VersionMismatch.tag(format!(
        "nothing was changed: the replica on {} lacks a snapshot that has lost blocks, and cannot be \
         given up until the upgrade is finalized. Run `holdfast cluster finalize` and repeat the \
         command, or delete the snapshots that `holdfast volume scrub {}` names",
        node_name(state, replica.node),
        record.name,
    ))))
}

/// Overwrites the `lost` blocks of the volume with zeros, and stops reporting those of its snapshots.
pub(super) async fn accept(
    attacher: &Attacher,
    volume: VolumeId,
    lost: &[LostBlocks],
) -> Result<(), Status> {
    let snapshots: BTreeSet<SnapshotId> = lost.iter().filter_map(|run| run.snapshot).collect();
    attacher.node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    check_version(&attacher.node.meta.state(), volume, &snapshots)?;
    attacher
        .node
        .proposer
        .propose(Command::AcceptLoss { volume, snapshots }, COMMAND_TIMEOUT)
        .await?;

    let what = "overwriting the lost blocks";
    let mut blocks = 0;
    let mut regions = BTreeSet::new();
    for run in lost.iter().filter(|run| run.snapshot.is_none()) {
        for offset in run.offsets() {
            written(what, attacher.data.lost(volume, offset, LostAction::Accept).await)?;
            blocks += 1;
            regions.insert((offset / types::REGION) as u32);
        }
    }
    // The engine counts the blocks as lost until it has checked them again.
    for region in regions {
        let _ = attacher.data.recheck(volume, region).await;
    }
    written(what, attacher.data.io(volume, BlockOp::Flush).await)?;

    let message =
        format!("the loss was accepted, and {blocks} blocks of 4 KiB were overwritten with zeros");
    attacher
        .node
        .proposer
        .propose(Command::RecordAction { volume: Some(volume), message }, COMMAND_TIMEOUT)
        .await?;
    Ok(())
}
