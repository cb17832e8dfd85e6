//! Plans a forced recovery: a new state for a cluster that has permanently lost its quorum (R32).
//!
//! The loss of most nodes, of all Raft logs, and a rollback of all logs are one problem. The plan
//! starts from the newest Raft state of any survivor, replaces each volume for which a pool's
//! catalog is newer or of another history, and lets the replicas themselves show which of them are in sync.
//!
//! It destroys nothing. A replica that might hold newer data than those chosen loses its record
//! and thereby becomes an orphan (R31).

mod forks;
mod inventory;
mod merge;
#[cfg(test)]
mod tests;
mod volume;

pub use inventory::{Fate, Inventory, Plan, RecoveryError, VolumePlan};

use metadata::{ClusterVersion, Event, EventKind, Lineage, Membership, State, generation};
use std::collections::BTreeMap;
use types::NodeId;

/// The operator's part of a recovery.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The survivor that becomes the only voter at first.
    pub here: NodeId,
    /// Ends a split brain in favour of the side of `here`.
    pub keep: bool,
    /// For unproved volumes (by name, claim or id), the node (by name or id) to continue from.
    pub prefer: BTreeMap<String, String>,
    /// Who asked for it, and when. Informational only.
    pub user: String,
    pub unix_ms: u64,
}

/// Plans the recovery of the cluster whose running nodes are `running`.
///
/// # Errors
/// [`RecoveryError`].
pub fn plan(running: &[Inventory], request: &Request) -> Result<Plan, RecoveryError> {
    check_clones(running)?;
    let (survivors, superseded) = sides(running, request)?;
    let survivors = survivors.as_slice();
    let states = survivors.iter().map(|survivor| &survivor.state);
    let base = states.max_by_key(|state| state.applied).ok_or(RecoveryError::NothingFound)?;
    if superseded.is_empty() {
        check_needed(survivors, base)?;
    }
    let fork = forks::Fork::find(survivors, base);
    let survivors = &fork.renumber(survivors);
    let nodes = merge::nodes(survivors, base);
    let catalogs =
        running.iter().flat_map(|node| node.catalogs.values()).map(|catalog| catalog.applied);
    let highest = running.iter().map(|node| node.term).chain(catalogs).fold(base.applied, u64::max);
    let start = generation::next(highest, request.here);
    let known = running.iter().flat_map(|node| &node.lineage().0).copied();
    let event = Event {
        sequence: start,
        index: start,
        unix_ms: request.unix_ms,
        kind: EventKind::Action,
        volume: None,
        node: Some(request.here),
        epoch: None,
        message: format!("{} recovered the cluster from {} nodes", request.user, survivors.len()),
    };
    let mut state = State {
        version: version(running)?,
        applied: start,
        applied_term: start,
        lineage: Lineage(known.chain([generation::of(start)]).collect()),
        // Absent nodes stay learners, so that the leader's heartbeats reach them if they return.
        membership: Membership {
            voters: [request.here].into(),
            learners: nodes.keys().copied().filter(|node| *node != request.here).collect(),
        },
        removed_nodes: base
            .removed_nodes
            .iter()
            .copied()
            .filter(|n| !nodes.contains_key(n))
            .collect(),
        nodes: nodes.into(),
        events: base
            .events
            .iter()
            .map(|(id, earlier)| (*id, earlier.clone()))
            .chain([(start, event)])
            .collect(),
        last_event: start,
        failure_timeout: base.failure_timeout,
        ..State::default()
    };
    let mut volumes = Vec::new();
    let mut prefer = request.prefer.clone();
    for mut entry in merge::volumes(survivors, base, &state.nodes) {
        let Some(plan) = volume::recover(&mut entry, survivors, &fork, &state, &mut prefer) else {
            continue;
        };
        let id = entry.volume.volume;
        if !entry.volume.is_deleted() {
            volumes.push(plan);
        }
        if let Some(key) = entry.key {
            state.keys.insert(id, key);
        }
        state
            .snapshots
            .extend(entry.snapshots.into_iter().map(|snapshot| (snapshot.snapshot, snapshot)));
        state.volumes.insert(id, entry.volume);
    }
    match prefer.pop_first() {
        Some((volume, node)) => Err(RecoveryError::BadPreference { volume, node }),
        None => Ok(Plan { state, volumes, superseded }),
    }
}

/// The nodes whose data the recovery uses, and the names of the others. Those count as absent, so
/// that two histories are never mixed.
fn sides(
    running: &[Inventory],
    request: &Request,
) -> Result<(Vec<Inventory>, Vec<String>), RecoveryError> {
    let rank = |node: &&Inventory| {
        (request.keep && node.info.node == request.here, node.lineage().generation())
    };
    let kept = running.iter().max_by_key(rank).ok_or(RecoveryError::NothingFound)?;
    let conflicts = |node: &&Inventory| node.lineage().conflicts_with(kept.lineage());
    match running.iter().find(conflicts) {
        Some(other) if !request.keep => {
            Err(RecoveryError::SplitBrain(other.info.name.clone(), kept.info.name.clone()))
        }
        None if request.keep => Err(RecoveryError::NoSplitBrain),
        _ => {
            let is_ours = |node: &Inventory| kept.lineage().includes(node.lineage().generation());
            let (ours, others): (Vec<_>, Vec<_>) = running.iter().cloned().partition(is_ours);
            Ok((ours, others.into_iter().map(|node| node.info.name).collect()))
        }
    }
}

/// The newest cluster version that any log or pool has reached. It never goes back (R33).
fn version(running: &[Inventory]) -> Result<ClusterVersion, RecoveryError> {
    let of_catalogs =
        running.iter().flat_map(|node| node.catalogs.values()).map(|catalog| catalog.version);
    let version =
        running.iter().map(|node| node.state.version).chain(of_catalogs).max().unwrap_or_default();
    match running.iter().find(|node| !node.info.build.versions.contains(version)) {
        Some(node) => Err(RecoveryError::Version(node.info.name.clone(), version)),
        None => Ok(version),
    }
}

fn check_clones(survivors: &[Inventory]) -> Result<(), RecoveryError> {
    for (at, Inventory { info: a, .. }) in survivors.iter().enumerate() {
        let clone = survivors[..at].iter().map(|survivor| &survivor.info).find(|b| {
            a.node == b.node
                || a.name == b.name
                || a.pools.iter().any(|pool| b.pools.iter().any(|other| other.id == pool.id))
        });
        if let Some(b) = clone {
            return Err(RecoveryError::Duplicate(b.node, a.node));
        }
    }
    Ok(())
}

fn check_needed(survivors: &[Inventory], base: &State) -> Result<(), RecoveryError> {
    let voters = &base.membership.voters;
    let votes = |survivor: &&Inventory| !survivor.suspended && voters.contains(&survivor.info.node);
    let running = survivors.iter().filter(votes).count();
    if running > voters.len() / 2 && !forks::is_any_pool_ahead(survivors) {
        return Err(RecoveryError::HasQuorum { running, voters: voters.len() });
    }
    if base.nodes.is_empty() && survivors.iter().all(|survivor| survivor.catalogs.is_empty()) {
        return Err(RecoveryError::NothingFound);
    }
    Ok(())
}
