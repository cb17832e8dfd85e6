//! Proves from the pools which replicas of a volume have every flushed write, when the volume's
//! record may be out of date (R30).
//!
//! The proof starts from the latest known list of in-sync replicas, which is either an ISR mark or
//! the record. All replicas on that list had every flushed write at the time. Before an engine
//! acknowledges a flush without one of them, or lets another replica join, it stores a later mark
//! on those that remain. So if all of them are present and none has a later mark, the list is still
//! true. If one is missing, it may have continued alone.

use metadata::{ReplicaState, Volume};
use std::collections::BTreeSet;
use store::ReplicaInfo;
use types::ReplicaId;
use types::plant::{Bug, planted};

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

/// Judges the reachable replicas `found` of the volume whose newest known record is `record`.
/// Replicas that the record does not list are orphans, and are ignored.
#[must_use]
pub fn newest(record: &Volume, found: &[ReplicaInfo]) -> Newest {
    if record.is_deleted() {
        return Newest::default();
    }
    let entry = |found: &ReplicaInfo| {
        record.replicas.get(&found.replica).filter(|entry| entry.incarnation == found.incarnation)
    };
    let found: Vec<&ReplicaInfo> = found.iter().filter(|found| entry(found).is_some()).collect();
    let mark = found.iter().map(|found| found.isr).max().unwrap_or_default();
    // The record is the later list only if the mark's attachment had ended by then.
    let ended = record.epoch > mark.epoch
        || (record.epoch == mark.epoch && record.attachment.attached_node().is_none());
    // A forced recovery raises the epoch of an unconfirmed record, but its list stays as old as it was.
    let ended = ended && !(record.unconfirmed && mark.members() > 0);
    let lists = |replica| if ended { record.isr.contains(&replica) } else { mark.lists(replica) };
    let listed = if ended { record.isr.len() } else { mark.members() };
    // An older image of a member says nothing about what that member did later (R11).
    let is_current = |found: &ReplicaInfo| {
        entry(found).is_some_and(|entry| found.sealed >= entry.sealed)
            && (ended || found.sealed >= mark.epoch)
    };
    let members: Vec<&ReplicaInfo> =
        found.iter().copied().filter(|found| lists(found.replica) && is_current(found)).collect();
    let usable = |found: &&ReplicaInfo| {
        let deleting = entry(found).is_some_and(|entry| entry.state == ReplicaState::Deleting);
        !found.snapshots_only && !deleting
    };
    let mut in_sync = best(members.iter().copied().filter(usable));
    let complete = members.len() == listed || planted(Bug::TrustSurvivors);
    if complete && !in_sync.is_empty() {
        return Newest { in_sync, ..Newest::default() };
    }
    let absent = record.replicas.values().filter(|entry| {
        lists(entry.replica) && members.iter().all(|found| found.replica != entry.replica)
    });
    let nodes: Vec<String> = absent.map(|entry| format!("node {}", entry.node)).collect();
    let nodes = if nodes.is_empty() { "another node".to_owned() } else { nodes.join(" and ") };
    let doubt = if in_sync.is_empty() {
        let was_in_sync = |found: &&ReplicaInfo| found.isr.lists(found.replica);
        in_sync = best(found.iter().copied().filter(usable).filter(was_in_sync));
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

/// The replicas that have got furthest. Members may differ in a mark, an expansion or a snapshot
/// that was under way, and leaving one out only costs a resync.
fn best<'a>(replicas: impl Iterator<Item = &'a ReplicaInfo> + Clone) -> BTreeSet<ReplicaId> {
    let rank = |found: &ReplicaInfo| (found.isr, found.size, found.snapshots.len());
    let top = replicas.clone().map(rank).max();
    replicas.filter(|found| Some(rank(found)) == top).map(|found| found.replica).collect()
}
