//! Reconciles a node's pool with the applied state: which replicas and snapshots to create, resize,
//! delete or report as failed.
//!
//! A replica with data is deleted only if its record says `deleting`. A replica without a record is
//! left alone, because this node's state may be behind, or the metadata may have been lost. The
//! exception is an orphan that is empty and was never sealed, which results from acting on a stale
//! state. It is deleted once the leader has confirmed that no such replica exists.
//!
//! A replica is created only in the pool that its record names (R11). In any other it would
//! duplicate an id and an incarnation, and the two could later be mistaken for each other.
//!
//! A snapshot is dropped from a replica only if its record or a tombstone says so (R31). A ready
//! snapshot whose record does not list this replica is kept, because the replica needs it to join
//! the ISR.

#[cfg(test)]
mod tests;

use crate::family::largest_seed;
use metadata::{
    Attachment, ClusterVersion, Command, FoundReplica, Lifecycle, Location, Refused, Replica,
    ReplicaState, Snapshot, SnapshotState, State,
};
use std::collections::BTreeMap;
use store::{Admin, PoolFeature, ReplicaInfo, StoreError};
use types::plant::{Bug, planted};
use types::{Epoch, Incarnation, NodeId, PoolId, ReplicaId, SnapshotId, VolumeId};

/// One action on the local pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    Create {
        volume: VolumeId,
        replica: ReplicaId,
        incarnation: Incarnation,
        size: u64,
        /// The replica and the snapshot to clone.
        source: Option<(ReplicaId, SnapshotId)>,
    },
    Resize {
        replica: ReplicaId,
        size: u64,
    },
    Delete {
        replica: ReplicaId,
    },
    Fail {
        replica: ReplicaId,
        reason: String,
    },
    /// Report that the replica is larger or sealed later than its volume (R31).
    Ahead(FoundReplica),
    /// Report that the data of a failed replica are back.
    Restore {
        replica: ReplicaId,
        sealed: Epoch,
    },
    /// Delete an empty orphan, after [`Task::probe`] has confirmed that it has no record.
    Forget {
        replica: ReplicaId,
    },
    DropSnapshot {
        replica: ReplicaId,
        snapshot: SnapshotId,
        /// Whether the snapshot's record says that it is being deleted. If not, it has a tombstone.
        recorded: bool,
    },
    /// The volume has been deleted, so the replica only has to keep its snapshots.
    KeepSnapshotsOnly {
        replica: ReplicaId,
    },
}

/// What to report to Raft after a task.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a report is returned and never stored")]
pub enum Report {
    Propose(Command),
    /// No report is needed, because the pool itself shows that the task is done.
    Nothing,
    /// The task failed and has to be retried.
    NotDone,
}

impl Task {
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        match self {
            Self::Create { replica, .. }
            | Self::Resize { replica, .. }
            | Self::Delete { replica }
            | Self::Forget { replica }
            | Self::Restore { replica, .. }
            | Self::Fail { replica, .. }
            | Self::DropSnapshot { replica, .. }
            | Self::KeepSnapshotsOnly { replica } => *replica,
            Self::Ahead(found) => found.replica,
        }
    }

    /// A command that Raft must [refuse](Self::is_confirmed_by) before the task may run. Ids are
    /// never reused, and a record always precedes its replica, so an empty replica that has no
    /// record now will never have one.
    #[must_use]
    pub const fn probe(&self) -> Option<Command> {
        match *self {
            Self::Forget { replica } => Some(Command::ReplicaReady { replica }),
            _ => None,
        }
    }

    /// Whether this refusal of the probe confirms that the object has no record.
    #[must_use]
    pub const fn is_confirmed_by(&self, refused: &Refused) -> bool {
        matches!((self, refused), (Self::Forget { .. }, Refused::NoReplica { .. }))
    }

    /// The request for the pool, or `None` if the task is only a report.
    #[must_use]
    pub fn admin(&self) -> Option<Admin> {
        match *self {
            Self::Create {
                volume,
                replica,
                incarnation,
                size,
                source: Some((source, snapshot)),
            } => Some(Admin::CloneReplica { volume, replica, incarnation, size, source, snapshot }),
            Self::Create { volume, replica, incarnation, size, source: None } => {
                Some(Admin::CreateReplica { volume, replica, incarnation, size })
            }
            Self::Resize { replica, size } => Some(Admin::ResizeReplica { replica, size }),
            Self::Delete { replica } | Self::Forget { replica } => {
                Some(Admin::DeleteReplica { replica })
            }
            Self::DropSnapshot { replica, snapshot, .. } => {
                Some(Admin::DropSnapshot { replica, snapshot })
            }
            Self::KeepSnapshotsOnly { replica } => Some(Admin::KeepSnapshotsOnly { replica }),
            Self::Fail { .. } | Self::Ahead(_) | Self::Restore { .. } => None,
        }
    }

    /// What to report to Raft, given the pool's answer.
    #[must_use]
    pub fn report(&self, done: &Result<(), StoreError>) -> Report {
        let replica = self.replica();
        Report::Propose(match (done, self) {
            (Ok(()), Self::Create { .. }) => Command::ReplicaReady { replica },
            (Ok(()), Self::Resize { size, .. }) => Command::ReplicaResized { replica, size: *size },
            (Ok(()), Self::Delete { .. } | Self::Forget { .. }) => {
                Command::ReplicaDeleted { replica }
            }
            (Ok(()), Self::Ahead(found)) => {
                Command::ReplicaAhead { found: found.clone(), key: None }
            }
            (Ok(()), Self::Fail { reason, .. }) => {
                Command::ReplicaFailed { replica, reason: reason.clone() }
            }
            (Ok(()), Self::Restore { sealed, .. }) => {
                Command::ReplicaRestored { replica, sealed: *sealed }
            }
            // The task is planned again when the pool has been reopened (R13).
            (Err(StoreError::PoolFailed { .. }), _) => return Report::NotDone,
            // The store's refusal is final, and the volume's creation must not wait forever.
            (Err(error), Self::Create { .. }) => {
                Command::ReplicaFailed { replica, reason: error.to_string() }
            }
            (Ok(()), Self::DropSnapshot { snapshot, recorded: true, .. }) => {
                Command::SnapshotDropped { snapshot: *snapshot, replica }
            }
            (Ok(()), Self::DropSnapshot { .. } | Self::KeepSnapshotsOnly { .. }) => {
                return Report::Nothing;
            }
            (Err(_), _) => return Report::NotDone,
        })
    }
}

/// Why a node must not use a pool of its cluster that it has found (R11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is in the place of this pool, which has replicas.
    Displaces(PoolId),
    /// It belongs to another node. Only a node without replicas can take over from that one.
    Foreign,
}

/// Checks the pool `found` at `path` on node `here`. A node's own pools may appear at any path,
/// because device names change. `is_open` tells which of them have been found.
#[must_use]
pub fn mismatch(
    state: &State,
    here: NodeId,
    (found, path): (PoolId, &str),
    is_open: impl Fn(PoolId) -> bool,
) -> Option<Mismatch> {
    let node = state.nodes.get(&here).filter(|node| node.pool(found).is_none())?;
    let needed =
        |pool: &&metadata::PoolInfo| state.replicas_in(node.location(pool)).next().is_some();
    let mut missing = node.pools.iter().filter(needed).filter(|pool| !is_open(pool.id));
    if let Some(pool) = missing.find(|pool| pool.path == path || found.replaces(pool.id)) {
        return Some(Mismatch::Displaces(pool.id));
    }
    let established = node.pools.iter().any(|pool| needed(&pool) || is_open(pool.id));
    (established && state.owner_of(found).is_some()).then_some(Mismatch::Foreign)
}

/// The tasks for the pool `at`, which contains `present`. `present` must be at least as recent as
/// `state`.
#[must_use]
pub fn plan(state: &State, at: Location, present: &[ReplicaInfo]) -> Vec<Task> {
    plan_for(state, at, &Vec::from_iter(state.replicas_in(at)), present)
}

/// Like [`plan`], for only the `recorded` replicas of the pool and the orphans among `present`.
#[must_use]
pub fn plan_for(
    state: &State,
    at: Location,
    recorded: &[(&metadata::Volume, &Replica)],
    present: &[ReplicaInfo],
) -> Vec<Task> {
    if state.pool(at).is_none() {
        return Vec::new();
    }
    let by_id: BTreeMap<_, _> = present.iter().map(|found| (found.replica, found)).collect();
    let mut tasks = Vec::new();
    for (volume, record) in recorded {
        tasks.extend(task_for(state, volume, record, by_id.get(&record.replica).copied()));
    }
    tasks.extend(drops(state, recorded, &by_id));
    for orphan in orphans(state, present) {
        // Any other orphan may have data, so only an operator deletes it (R31).
        let was_never_used = orphan.allocated == 0 && orphan.sealed == Epoch(0);
        if was_never_used {
            tasks.push(Task::Forget { replica: orphan.replica });
        }
    }
    tasks
}

/// The task for the replica `record` of `volume`, if it needs one. `found` is what the pool has under its id.
fn task_for(
    state: &State,
    volume: &metadata::Volume,
    record: &Replica,
    found: Option<&ReplicaInfo>,
) -> Option<Task> {
    let replica = record.replica;
    let own = found.filter(|found| found.incarnation == record.incarnation);
    // This precedes the deletion, because such a replica has a history that the metadata lack (R31).
    if let Some(ahead) = own.map(as_found).filter(|found| found.is_ahead_of(volume)) {
        return Some(Task::Ahead(ahead));
    }
    if volume.lifecycle == Lifecycle::Deleting || record.state == ReplicaState::Deleting {
        // A replica that was replaced while its node was down may now be needed for a salvage.
        let needed = volume.lifecycle == Lifecycle::Live && !state.has_live_replica(volume);
        if needed && own.is_some() {
            return None;
        }
        return Some(Task::Delete { replica });
    }
    match (record.state, found) {
        (ReplicaState::Creating, _) => Some(create(state, volume, record)),
        (ReplicaState::Ready, None) => {
            Some(Task::Fail { replica, reason: "the replica is missing from the pool".to_owned() })
        }
        (ReplicaState::Ready, Some(found)) => match identity_mismatch(record, found) {
            Some(reason) => Some(Task::Fail { replica, reason }),
            None => adjust(volume, record, found),
        },
        (ReplicaState::Failed, Some(found)) if is_back(state, volume, record, found) => {
            Some(Task::Restore { replica, sealed: found.sealed })
        }
        // A failed replica may be all that is left of the data, so it is kept until it or its
        // volume is removed.
        (ReplicaState::Failed | ReplicaState::Deleting, _) => None,
    }
}

/// Why `found` is not the replica that `record` describes, if so (R11).
fn identity_mismatch(record: &Replica, found: &ReplicaInfo) -> Option<String> {
    if found.incarnation != record.incarnation {
        return Some("the pool has a different incarnation of the replica".to_owned());
    }
    if found.sealed < record.sealed && !planted(Bug::TrustOlderImage) {
        let known = record.sealed;
        let sealed = found.sealed;
        return Some(format!(
            "the pool has an older image of the replica: expected sealed epoch {known}, found {sealed}"
        ));
    }
    None
}

/// The task that makes an intact replica follow the deletion or the expansion of its volume.
fn adjust(volume: &metadata::Volume, record: &Replica, found: &ReplicaInfo) -> Option<Task> {
    let replica = record.replica;
    // A replica outside the ISR keeps its head, on which a resync builds the missing snapshots.
    if volume.lifecycle == Lifecycle::SnapshotsOnly
        && volume.attachment == Attachment::Detached
        && volume.isr.contains(&replica)
    {
        return (!found.snapshots_only).then_some(Task::KeepSnapshotsOnly { replica });
    }
    // An older image of the pool may be from before a recorded expansion.
    let size = volume.reserved();
    (record.size.min(found.size) < size).then_some(Task::Resize { replica, size })
}

/// The task for a replica that is being created. The first ISR members of a volume with a source must be
/// clones of it. Any other replica starts from its seed if that is still there, and else empty.
fn create(state: &State, volume: &metadata::Volume, record: &Replica) -> Task {
    let Replica { replica, incarnation, size, .. } = *record;
    let snapshot = match volume.source {
        Some(source) if volume.isr.contains(&replica) => source.snapshot(),
        _ => None,
    };
    let source = snapshot
        .and_then(|snapshot| Some((state.clone_source(snapshot, record.location())?, snapshot)));
    if snapshot.is_some() && source.is_none() {
        return Task::Fail { replica, reason: "its source is no longer in the pool".to_owned() };
    }
    let is_usable = |seed: &&Snapshot| {
        seed.state == SnapshotState::Ready && seed.size <= largest_seed(state, volume).min(size)
    };
    let seed = record.seed.and_then(|id| state.snapshots.get(&id)).filter(is_usable);
    let seed = seed.and_then(|seed| {
        Some((state.clone_source(seed.snapshot, record.location())?, seed.snapshot))
    });
    Task::Create { volume: volume.volume, replica, incarnation, size, source: source.or(seed) }
}

/// Whether `found` is everything that the metadata know of the failed replica `record`.
fn is_back(
    state: &State,
    volume: &metadata::Volume,
    record: &Replica,
    found: &ReplicaInfo,
) -> bool {
    let listed =
        |s: &&Snapshot| s.state == SnapshotState::Ready && s.replicas.contains(&record.replica);
    found.incarnation == record.incarnation
        && found.size >= record.size
        && volume.may_restore(record, found.sealed)
        && state
            .snapshots_of(volume.volume)
            .filter(listed)
            .all(|s| found.snapshots.contains(&s.snapshot))
}

/// The snapshots that the replicas in a pool must drop. Deleting a replica drops its snapshots
/// anyway.
fn drops(
    state: &State,
    recorded: &[(&metadata::Volume, &Replica)],
    present: &BTreeMap<ReplicaId, &ReplicaInfo>,
) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (volume, record) in recorded {
        if volume.lifecycle == Lifecycle::Deleting || record.state == ReplicaState::Deleting {
            continue;
        }
        let replica = record.replica;
        let stored: &[SnapshotId] = present.get(&replica).map_or(&[], |found| &found.snapshots);
        for known in state.snapshots_of(volume.volume) {
            let snapshot = known.snapshot;
            if known.state == SnapshotState::Deleting
                && (known.replicas.contains(&replica) || stored.contains(&snapshot))
            {
                tasks.push(Task::DropSnapshot { replica, snapshot, recorded: true });
            }
        }
        // A snapshot without a record is dropped only if the volume lists it as deleted. Otherwise
        // it is an orphan (R31).
        for &snapshot in stored {
            if !volume.deleted_snapshots.contains(&snapshot) {
                continue;
            }
            let recorded_for = state.snapshots.get(&snapshot).map(|known| known.volume);
            if recorded_for != Some(volume.volume) {
                tasks.push(Task::DropSnapshot { replica, snapshot, recorded: false });
            }
        }
    }
    tasks
}

/// The replicas in a pool that have no record in the state.
pub fn orphans<'a>(
    state: &'a State,
    present: &'a [ReplicaInfo],
) -> impl Iterator<Item = &'a ReplicaInfo> {
    present.iter().filter(|found| state.replica(found.replica).is_none())
}

/// What the metadata need to know about a replica in a pool.
#[must_use]
pub fn as_found(found: &ReplicaInfo) -> FoundReplica {
    let ReplicaInfo { replica, sealed, size, .. } = *found;
    let snapshots = found.snapshots.clone();
    let partly_resynced = found.is_partly_resynced();
    FoundReplica { replica, sealed, size, snapshots, partly_resynced }
}

/// The additions to the format that pools may use in a cluster of this `version` (R33).
pub fn features(version: ClusterVersion) -> impl Iterator<Item = PoolFeature> {
    let all = [
        (ClusterVersion::FIRST, PoolFeature::CopyBack),
        (ClusterVersion::LAST_COPY, PoolFeature::RedundantJournal),
        (ClusterVersion::LAST_COPY, PoolFeature::ZeroMarks),
    ];
    all.into_iter().filter(move |(since, _)| *since <= version).map(|(_, feature)| feature)
}
