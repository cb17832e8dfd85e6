//! Decides from which replicas one volume continues, and makes its records agree with them.

use super::forks::Fork;
use super::inventory::{Fate, Inventory, VolumePlan};
use crate::newest::Newest;
use crate::pool::as_found;
use metadata::{
    Attachment, CatalogEntry, Lifecycle, Replica, ReplicaState, Snapshot, SnapshotState, State,
    Volume,
};
use std::collections::{BTreeMap, BTreeSet};
use store::ReplicaInfo;
use types::{Epoch, ReplicaId};

/// A recovery raises each epoch by more than the absent nodes can have granted unseen.
const EPOCH_GAP: u64 = 1_000_000;

/// Rewrites `entry` for the new generation. `state` has all nodes, and the volumes recovered so
/// far. A preference that is applied is removed from `prefer`. Returns `None` if no replica is left.
pub(super) fn recover(
    entry: &mut CatalogEntry,
    survivors: &[Inventory],
    fork: &Fork,
    state: &State,
    prefer: &mut BTreeMap<String, String>,
) -> Option<VolumePlan> {
    let record = &mut entry.volume;
    if record.replicas.is_empty() {
        return None;
    }
    let found = found_replicas(record, survivors);
    let mut fate = Fate::Intact;
    let mut notes = Vec::new();
    if !record.is_deleted() {
        if let Some(snapshot) = record.reverting_to() {
            notes.push(format!("its revert to snapshot {snapshot} may be incomplete; repeat it unless it had finished"));
        }
        if state.volume_by_name(&record.name).is_some() {
            notes.push(format!("it was called {:?}, as a newer volume is", record.name));
            record.name = format!("recovered-{}", record.volume);
        }
        let Newest { mut in_sync, doubt } = fork.choose_replicas(record, &found);
        // Going back to a replica that is known to be stale is a salvage, and a decision of its own.
        if in_sync.is_empty() || (doubt.is_some() && in_sync.is_disjoint(&record.isr)) {
            fate = Fate::Unavailable;
            record.unconfirmed = record.lifecycle == Lifecycle::Live;
            record.isr.retain(|id| record.replicas.contains_key(id));
        } else {
            notes.extend(unseen_salvage(record, doubt.is_some(), state));
            if let Some(doubt) = doubt {
                fate = Fate::Unproved;
                notes.push(doubt);
                if let Some(chosen) = preferred(record, &found, state, prefer) {
                    in_sync = [chosen].into();
                }
                // Any other replica may be newer, so it becomes an orphan and is not resynced (R31).
                record.replicas.retain(|id, _| in_sync.contains(id));
            } else if !in_sync.is_disjoint(&record.isr) {
                // An engine that still runs may be about to mark a shrink that Raft has committed.
                in_sync.retain(|id| record.isr.contains(id));
            }
            match_pools(record, &in_sync, &found, &mut notes);
        }
    }
    end_attachment(record, &found, state);
    keep_snapshots(entry, &found, state, &mut notes);
    Some(VolumePlan { volume: entry.volume.volume, fate, notes })
}

/// The replicas of `record` that the survivors have, in their recorded incarnations.
fn found_replicas(record: &Volume, survivors: &[Inventory]) -> Vec<ReplicaInfo> {
    let all = survivors.iter().flat_map(|survivor| survivor.replicas.values().flatten());
    all.filter(|info| {
        record.replicas.get(&info.replica).is_some_and(|r| r.incarnation == info.incarnation)
    })
    .cloned()
    .collect()
}

/// A warning if the absent nodes could have salvaged the volume. That takes no in-sync replica, so
/// it leaves no trace in the pools of the survivors.
fn unseen_salvage(record: &Volume, unproved: bool, state: &State) -> Option<String> {
    // The doubt about an unproved volume already names its absent members.
    let stale = record
        .replicas
        .values()
        .filter(|replica| !(unproved && record.isr.contains(&replica.replica)));
    let absent = stale
        .filter(|replica| state.is_down(replica.node))
        .map(|replica| format!("node {}", replica.node));
    let nodes = absent.reduce(|all, next| format!("{all} or {next}"))?;
    Some(format!(
        "if it was salvaged from its older replica on {nodes}, this undoes the salvage, and what \
         was written since remains only in an orphan there"
    ))
}

/// The replica that the operator chose, if any.
fn preferred(
    record: &Volume,
    found: &[ReplicaInfo],
    state: &State,
    prefer: &mut BTreeMap<String, String>,
) -> Option<ReplicaId> {
    let names = [record.name.clone(), record.claim.clone(), record.volume.to_string()];
    let (name, wanted) = names.iter().find_map(|name| Some((name, prefer.get(name)?)))?;
    let node = state.nodes.values().find(|n| n.name == *wanted || n.node.to_string() == *wanted)?;
    let there = |id: &ReplicaId| record.replicas.get(id).is_some_and(|r| r.node == node.node);
    let chosen = found.iter().map(|info| info.replica).find(there)?;
    prefer.remove(name);
    Some(chosen)
}

/// Makes `in_sync` the ISR, and the rest of `record` agree with the replicas that were `found`.
fn match_pools(
    record: &mut Volume,
    in_sync: &BTreeSet<ReplicaId>,
    found: &[ReplicaInfo],
    notes: &mut Vec<String>,
) {
    let members: Vec<&ReplicaInfo> =
        found.iter().filter(|info| in_sync.contains(&info.replica)).collect();
    match_replicas(record, found);
    match_size(record, &members, found);
    match_lifecycle(record, &members, notes);
    *record = record.clone().continued_from(&Vec::from_iter(members.into_iter().map(as_found)));
}

/// Keeps only the replicas that were found. An absent one may be written by its former cluster at this
/// very moment, so no resync may rely on its history.
fn match_replicas(record: &mut Volume, found: &[ReplicaInfo]) {
    let nodes: Vec<_> = record.replicas.values().map(|replica| replica.node).collect();
    record.replicas.retain(|id, replica| {
        let Some(found) = found.iter().find(|info| info.replica == *id) else { return false };
        replica.size = found.size;
        // Only a move between two pools of one node continues.
        let shares_node = nodes.iter().filter(|node| **node == replica.node).count() > 1;
        replica.leaving &= shares_node;
        // It may have joined and left the ISR since the record was written, so a salvage must not
        // take it for older than it is.
        replica.left = None;
        if replica.state == ReplicaState::Creating {
            replica.state = ReplicaState::Ready;
            replica.sealed = found.sealed;
        } else if replica.state == ReplicaState::Ready && found.isr.lists(*id) {
            replica.sealed = replica.sealed.max(found.sealed);
        }
        true
    });
}

/// Sets the size that all ISR `members` have. If a replica or the record is larger, the volume is
/// expanded to that size (R25).
fn match_size(record: &mut Volume, members: &[&ReplicaInfo], found: &[ReplicaInfo]) {
    let smallest = members.iter().map(|info| info.size).min().unwrap_or(record.size);
    let largest = found.iter().map(|info| info.size).fold(record.reserved(), u64::max);
    if largest > record.reserved() {
        record.requested_size = largest;
    }
    record.size = smallest;
    record.expanding = (largest > smallest).then_some(largest);
}

/// Makes a volume that was incomplete live, unless it still has to be populated from outside the cluster.
fn match_lifecycle(record: &mut Volume, members: &[&ReplicaInfo], notes: &mut Vec<String>) {
    if record.lifecycle == Lifecycle::Live {
        return;
    }
    // Populating it again would overwrite what a later attachment wrote.
    let used_since = members.iter().any(|info| info.sealed > record.epoch);
    record.lifecycle = Lifecycle::Live;
    match record.source.filter(|source| source.snapshot().is_none()) {
        Some(source) if used_since => {
            notes.push(format!("its restore from {source} may be incomplete"))
        }
        Some(_) => record.lifecycle = Lifecycle::Populating,
        None => {}
    }
}

/// Supersedes every engine of the old generation. The workload of an absent node fails over as
/// after any other fence (R7).
fn end_attachment(record: &mut Volume, found: &[ReplicaInfo], state: &State) {
    let user = match record.attachment {
        Attachment::Fenced { from, .. } => Some(from),
        _ if record.internal => None,
        attachment => attachment.attached_node(),
    };
    record.attachment = match user.filter(|node| state.is_down(*node)) {
        Some(from) => Attachment::Fenced { from, sealed: None },
        None => Attachment::Detached,
    };
    record.internal = false;
    record.share = record.share.revoked(record.attachment.awaits_seal());
    record.migratable = false;
    record.migration = None;
    let highest = found.iter().map(|info| info.sealed).fold(record.epoch, Epoch::max);
    // Two recoveries that know nothing of each other must not grant the same epochs.
    let floor = metadata::generation::of(state.applied_term).saturating_mul(EPOCH_GAP);
    record.epoch = Epoch(floor.max(highest.0 + EPOCH_GAP));
    record.isr_version.0 += EPOCH_GAP;
}

/// Keeps the snapshots that every ISR member has (R26). The remains of any other are orphans.
fn keep_snapshots(
    entry: &mut CatalogEntry,
    found: &[ReplicaInfo],
    state: &State,
    notes: &mut Vec<String>,
) {
    let record = &mut entry.volume;
    for snapshot in &mut entry.snapshots {
        let has_it = |id: &&ReplicaId| match found.iter().find(|info| info.replica == **id) {
            Some(found) => found.snapshots.contains(&snapshot.snapshot),
            None => snapshot.replicas.contains(*id),
        };
        snapshot.replicas = record.replicas.keys().filter(has_it).copied().collect();
    }
    if record.lifecycle == Lifecycle::SnapshotsOnly {
        record.isr = replicas_with_most_snapshots(record, &entry.snapshots);
    }
    entry.snapshots.retain_mut(|snapshot| {
        if snapshot.state == SnapshotState::Deleting {
            return !snapshot.replicas.is_empty();
        }
        let complete = !snapshot.replicas.is_empty() && record.isr.is_subset(&snapshot.replicas);
        if !complete && snapshot.state == SnapshotState::Ready && !snapshot.hidden {
            notes.push(format!("its replicas no longer have snapshot {:?}", snapshot.name));
        }
        if state.snapshot_by_name(&snapshot.name).is_some() {
            snapshot.name = format!("recovered-{}", snapshot.snapshot);
        }
        snapshot.state = SnapshotState::Ready;
        complete
    });
}

/// The ISR of a deleted volume. Snapshots never change, so the replicas that have most of them are in
/// sync. A ready replica outranks any other.
fn replicas_with_most_snapshots(record: &Volume, snapshots: &[Snapshot]) -> BTreeSet<ReplicaId> {
    let best = record.replicas.values().map(|replica| SnapshotRank::of(replica, snapshots)).max();
    let all = record.replicas.values();
    all.filter(|replica| Some(SnapshotRank::of(replica, snapshots)) == best)
        .map(|replica| replica.replica)
        .collect()
}

/// Greater is better, and the first field decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SnapshotRank {
    is_ready: bool,
    ready_snapshots: usize,
}

impl SnapshotRank {
    fn of(replica: &Replica, snapshots: &[Snapshot]) -> Self {
        let ready = snapshots.iter().filter(|snapshot| snapshot.state == SnapshotState::Ready);
        let own = ready.filter(|snapshot| snapshot.replicas.contains(&replica.replica));
        Self { is_ready: replica.state == ReplicaState::Ready, ready_snapshots: own.count() }
    }
}
