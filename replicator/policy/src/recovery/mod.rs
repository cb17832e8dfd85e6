//! Plans a forced recovery: a new state for a cluster that has permanently lost its quorum (R32).
//!
//! The loss of most nodes, of all Raft logs, and a rollback of all logs are one problem. The plan
//! starts from the newest Raft state of any survivor, replaces each volume for which a pool's
//! catalog is newer, and lets the replicas themselves show which of them are in sync.
//!
//! It destroys nothing. A replica that might hold newer data than those chosen loses its record
//! and thereby becomes an orphan (R31).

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
    let nodes = merge::nodes(survivors, base);
    let catalogs = running.iter().flat_map(|it| it.catalogs.values()).map(|it| it.applied);
    let highest = running.iter().map(|it| it.term).chain(catalogs).fold(base.applied, u64::max);
    let start = generation::next(highest, request.here);
    let known = running.iter().flat_map(|it| &it.lineage().0).copied();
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
            .map(|(id, it)| (*id, it.clone()))
            .chain([(start, event)])
            .collect(),
        last_event: start,
        ..State::default()
    };
    let mut volumes = Vec::new();
    let mut prefer = request.prefer.clone();
    for mut entry in merge::volumes(survivors, base, &state.nodes) {
        let Some(plan) = volume::recover(&mut entry, survivors, &state, &mut prefer) else {
            continue;
        };
        let id = entry.volume.volume;
        volumes.extend((!entry.volume.is_deleted()).then_some(plan));
        state.keys.extend(entry.key.map(|key| (id, key)));
        state.snapshots.extend(entry.snapshots.into_iter().map(|it| (it.snapshot, it)));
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
    let rank =
        |it: &&Inventory| (request.keep && it.info.node == request.here, it.lineage().generation());
    let kept = running.iter().max_by_key(rank).ok_or(RecoveryError::NothingFound)?;
    let conflicts = |it: &&Inventory| it.lineage().conflicts_with(kept.lineage());
    match (running.iter().find(conflicts), request.keep) {
        (Some(other), false) => {
            Err(RecoveryError::SplitBrain(other.info.name.clone(), kept.info.name.clone()))
        }
        (None, true) => Err(RecoveryError::NoSplitBrain),
        _ => {
            let is_ours = |it: &Inventory| kept.lineage().includes(it.lineage().generation());
            let (ours, others): (Vec<_>, Vec<_>) = running.iter().cloned().partition(is_ours);
            Ok((ours, others.into_iter().map(|it| it.info.name).collect()))
        }
    }
}

/// The newest cluster version that any log or pool has reached. It never goes back (R33).
fn version(running: &[Inventory]) -> Result<ClusterVersion, RecoveryError> {
    let of_catalogs = running.iter().flat_map(|it| it.catalogs.values()).map(|it| it.version);
    let version =
        running.iter().map(|it| it.state.version).chain(of_catalogs).max().unwrap_or_default();
    match running.iter().find(|it| !it.info.build.versions.contains(version)) {
        Some(it) => Err(RecoveryError::Version(it.info.name.clone(), version)),
        None => Ok(version),
    }
}

fn check_clones(survivors: &[Inventory]) -> Result<(), RecoveryError> {
    for (at, Inventory { info: a, .. }) in survivors.iter().enumerate() {
        let clone = survivors[..at].iter().map(|it| &it.info).find(|b| {
            a.node == b.node
                || a.name == b.name
                || a.pools.iter().any(|pool| b.pools.iter().any(|it| it.id == pool.id))
        });
        if let Some(b) = clone {
            return Err(RecoveryError::Duplicate(b.node, a.node));
        }
    }
    Ok(())
}

fn check_needed(survivors: &[Inventory], base: &State) -> Result<(), RecoveryError> {
    let voters = &base.membership.voters;
    let votes = |it: &&Inventory| !it.suspended && voters.contains(&it.info.node);
    let running = survivors.iter().filter(votes).count();
    if running > voters.len() / 2 {
        return Err(RecoveryError::HasQuorum { running, voters: voters.len() });
    }
    if base.nodes.is_empty() && survivors.iter().all(|it| it.catalogs.is_empty()) {
        return Err(RecoveryError::NothingFound);
    }
    Ok(())
}
