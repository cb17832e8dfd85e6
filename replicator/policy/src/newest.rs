//! Proves from the pools which replicas of a volume have every flushed write, when the volume's
//! record may be out of date (R30).
//!
//! The proof starts from the latest known list of in-sync replicas, which is either an ISR mark or
//! the record. All replicas on that list had every flushed write at the time. Before an engine
//! acknowledges a flush without one of them, or lets another replica join, it stores a later mark
//! on those that remain. So if all of them are present and none has a later mark, the list is still
//! true. If one is missing, it may have continued alone.

use metadata::{Replica, ReplicaState, Volume};
use std::collections::BTreeSet;
use store::ReplicaInfo;
use types::plant::{Bug, planted};
use types::{IsrMark, ReplicaId};

/// The result of [`newest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Newest {
    /// Replicas that have every flushed write, or the best guess if there is a doubt. Empty if no
    /// replica has a consistent state of the volume, or if the volume has been deleted.
    pub in_sync: BTreeSet<ReplicaId>,
    /// Why flushed writes may be missing from `in_sync`, in words for an operator. Any other
    /// replica may then be newer, and must become an orphan instead of being resynced (R31).
    pub doubt: Option<String>,
}

/// The latest known list of in-sync replicas.
enum List<'r> {
    /// The ISR that Raft has recorded.
    Record(&'r Volume),
    Mark(IsrMark),
}

impl<'r> List<'r> {
    /// The later of `record` and the latest mark of the replicas `found`.
    fn latest(record: &'r Volume, found: &[&ReplicaInfo]) -> Self {
        let mark = found.iter().map(|found| found.isr).max().unwrap_or_default();
        // The record is the later list only if the mark's attachment had ended by then.
        let ended = record.epoch > mark.epoch
            || (record.epoch == mark.epoch && record.attachment.attached_node().is_none());
        // A forced recovery raises the epoch of an unconfirmed record, but its list stays as old as it was.
        let only_seems_later = record.unconfirmed && mark.members() > 0;
        if ended && !only_seems_later { Self::Record(record) } else { Self::Mark(mark) }
    }

    fn contains(&self, replica: ReplicaId) -> bool {
        match self {
            Self::Record(record) => record.isr.contains(&replica),
            Self::Mark(mark) => mark.lists(replica),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Record(record) => record.isr.len(),
            Self::Mark(mark) => mark.members(),
        }
    }

    /// Whether `found` has sealed the epoch in which the list was made, as far as the list tells that.
    fn is_reached_by(&self, found: &ReplicaInfo) -> bool {
        match self {
            Self::Record(_) => true,
            Self::Mark(mark) => found.sealed >= mark.epoch,
        }
    }
}

/// Judges the reachable replicas `found` of the volume whose newest known record is `record`.
/// Replicas that the record does not list are orphans, and are ignored.
#[must_use]
pub fn newest(record: &Volume, found: &[ReplicaInfo]) -> Newest {
    if record.is_deleted() {
        return Newest::default();
    }
    let found: Vec<&ReplicaInfo> =
        found.iter().filter(|found| entry_of(record, found).is_some()).collect();
    let list = List::latest(record, &found);
    let members: Vec<&ReplicaInfo> =
        found.iter().copied().filter(|found| is_current_member(record, &list, found)).collect();
    let mut in_sync = best(members.iter().copied().filter(|found| is_usable(record, found)));
    let complete = members.len() == list.len() || planted(Bug::TrustSurvivors);
    if complete && !in_sync.is_empty() {
        return Newest { in_sync, ..Newest::default() };
    }

    let nodes = absent_nodes(record, &list, &members);
    let doubt = if in_sync.is_empty() {
        // The best guess is a former member: one whose own mark lists it.
        let usable = found.iter().copied().filter(|found| is_usable(record, found));
        in_sync = best(usable.filter(|found| found.isr.lists(found.replica)));
        let cause = if complete {
            "the in-sync replicas were being deleted".to_owned()
        } else {
            format!("the in-sync data on {nodes} are missing")
        };
        if in_sync.is_empty() {
            format!("{cause}, and no other replica is complete")
        } else {
            format!("{cause}; the newest remaining replica lacks the writes since it left the ISR")
        }
    } else {
        format!("the volume was also in sync on {nodes}, and may have been written there since")
    };
    Newest { in_sync, doubt: Some(doubt) }
}

/// The entry of `record` for this incarnation of the replica.
fn entry_of<'r>(record: &'r Volume, found: &ReplicaInfo) -> Option<&'r Replica> {
    record.replicas.get(&found.replica).filter(|entry| entry.incarnation == found.incarnation)
}

/// Whether `found` is on `list`, and not an older image. That would say nothing about what the member
/// did later (R11).
fn is_current_member(record: &Volume, list: &List<'_>, found: &ReplicaInfo) -> bool {
    list.contains(found.replica)
        && entry_of(record, found).is_some_and(|entry| found.sealed >= entry.sealed)
        && list.is_reached_by(found)
}

/// Whether `found` still has its head, and is not being deleted.
fn is_usable(record: &Volume, found: &ReplicaInfo) -> bool {
    let deleting =
        entry_of(record, found).is_some_and(|entry| entry.state == ReplicaState::Deleting);
    !found.snapshots_only && !deleting
}

/// Names the nodes whose replicas are on `list` but not among `members`, for an operator.
fn absent_nodes(record: &Volume, list: &List<'_>, members: &[&ReplicaInfo]) -> String {
    let absent = record.replicas.values().filter(|entry| {
        list.contains(entry.replica) && members.iter().all(|found| found.replica != entry.replica)
    });
    let nodes: Vec<String> = absent.map(|entry| format!("node {}", entry.node)).collect();
    if nodes.is_empty() { "another node".to_owned() } else { nodes.join(" and ") }
}

/// The replicas that have got furthest. Members may differ in a mark, an expansion or a snapshot
/// that was under way, and leaving one out only costs a resync.
fn best<'a>(replicas: impl Iterator<Item = &'a ReplicaInfo> + Clone) -> BTreeSet<ReplicaId> {
    let rank = |found: &ReplicaInfo| (found.isr, found.size, found.snapshots.len());
    let top = replicas.clone().map(rank).max();
    replicas.filter(|found| Some(rank(found)) == top).map(|found| found.replica).collect()
}
