//! Administrative operations on replicas and snapshots. Each is idempotent, and is answered when
//! its record is durable.
//!
//! Operations on the pool as a whole are only passed on: the [`Pool`] answers them itself.

use types::{BLOCK, Incarnation, MAX_VOLUME, REGION, ReplicaId, SnapshotId, VolumeId};

use super::dirty::DirtyBitmaps;
use super::sessions::Sessions;
use super::streams::Streams;
use crate::api::{Admin, Output};
use crate::error::StoreError;
use crate::format::layout::{ReplicaIndex, regions};
use crate::format::record::Change;
use crate::pool::{GrowRequest, Pool, Waiter};
use crate::state::{PoolState, size_is_valid};

/// What a valid operation on a replica has to do.
enum Plan {
    Commit {
        index: ReplicaIndex,
        change: Change,
    },
    /// The state already is as requested.
    AlreadyApplied,
}

/// The snapshot from which a replica is cloned.
#[derive(Clone, Copy)]
struct Source {
    replica: ReplicaId,
    snapshot: SnapshotId,
}

/// Starts `admin`. The answer is an [`Output::AdminDone`] for `op`, now or in a later step.
pub(super) fn run(
    pool: &mut Pool,
    sessions: &mut Sessions,
    streams: &mut Streams,
    dirty: &mut DirtyBitmaps,
    op: u64,
    admin: &Admin,
    out: &mut Vec<Output>,
) {
    if let Some(errno) = pool.failed() {
        return out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
    }
    let plan = match *admin {
        Admin::SetCatalog { ref bytes } | Admin::AppendCatalog { ref bytes } => {
            let append = matches!(admin, Admin::AppendCatalog { .. });
            return pool.write_catalog(op, bytes, append, out);
        }
        Admin::Grow { size, preallocated } => {
            return pool.grow(GrowRequest { op, size: size - size % BLOCK, preallocated });
        }
        Admin::ScrubMetadata => return pool.scrub_metadata(op),
        Admin::EnableFeature(feature) => return pool.enable(op, feature, out),
        // Not reached: `Service::step` handles these itself unless the pool has failed.
        Admin::Probe | Admin::WriteChecksums | Admin::Shutdown | Admin::RefuseNewEpochs(_) => {
            Ok(Plan::AlreadyApplied)
        }
        Admin::CreateReplica { volume, replica, incarnation, size } => {
            create(pool, volume, replica, incarnation, size, None)
        }
        Admin::CloneReplica { volume, replica, incarnation, size, source, snapshot } => {
            let source = Source { replica: source, snapshot };
            create(pool, volume, replica, incarnation, size, Some(source))
        }
        Admin::DeleteReplica { replica } => Ok(delete(pool, replica)),
        Admin::DropSnapshot { replica, snapshot } => Ok(drop_snapshot(pool, replica, snapshot)),
        Admin::KeepSnapshotsOnly { replica } => keep_snapshots_only(pool, replica),
        Admin::ReassignReplica { replica, volume } => reassign(pool, replica, volume),
        Admin::ResizeReplica { replica, size } => resize(pool, replica, size),
    };
    let record = match plan {
        Err(error) => return out.push(Output::AdminDone { op, result: Err(error) }),
        // The record of an earlier, identical operation may not be durable yet.
        Ok(Plan::AlreadyApplied) => pool.journal().last(),
        Ok(Plan::Commit { index, change }) => {
            match change {
                Change::Delete => {
                    sessions.remove_replica(index, out);
                    streams.remove_replica(index);
                    dirty.remove_replica(index);
                }
                Change::SnapshotsOnly | Change::Reassign { .. } => sessions.evict_all(index, out),
                _ => {}
            }
            pool.commit(index, &change)
        }
    };
    if pool.poll_durable(record, Waiter::Admin(op)) {
        out.push(Output::AdminDone { op, result: Ok(()) });
    }
}

fn find(pool: &Pool, replica: ReplicaId) -> Result<ReplicaIndex, StoreError> {
    pool.journal().find(replica).ok_or(StoreError::Unknown { replica })
}

fn delete(pool: &Pool, replica: ReplicaId) -> Plan {
    match pool.journal().find(replica) {
        Some(index) => Plan::Commit { index, change: Change::Delete },
        None => Plan::AlreadyApplied,
    }
}

fn drop_snapshot(pool: &Pool, replica: ReplicaId, snapshot: SnapshotId) -> Plan {
    match pool.journal().find(replica) {
        Some(index) if pool.state()[index].find(snapshot).is_some() => {
            Plan::Commit { index, change: Change::DropSnapshot { snapshot } }
        }
        _ => Plan::AlreadyApplied,
    }
}

fn keep_snapshots_only(pool: &Pool, replica: ReplicaId) -> Result<Plan, StoreError> {
    let index = find(pool, replica)?;
    let state = pool.state();
    if !state.can_empty_head(index) {
        return Err(StoreError::MapsFull);
    }
    if state[index].attrs().snapshots_only {
        return Ok(Plan::AlreadyApplied);
    }
    Ok(Plan::Commit { index, change: Change::SnapshotsOnly })
}

fn reassign(pool: &Pool, replica: ReplicaId, volume: VolumeId) -> Result<Plan, StoreError> {
    let index = find(pool, replica)?;
    if pool.state()[index].attrs().volume == volume {
        return Ok(Plan::AlreadyApplied);
    }
    Ok(Plan::Commit { index, change: Change::Reassign { volume } })
}

fn resize(pool: &Pool, replica: ReplicaId, size: u64) -> Result<Plan, StoreError> {
    let index = find(pool, replica)?;
    let present = pool.state()[index].attrs().size;
    if size < present {
        return Err(StoreError::Shrink { replica, size: present, requested: size });
    }
    check_capacity(pool.state(), size, (regions(size) - regions(present)) as u64)?;
    if size == present {
        return Ok(Plan::AlreadyApplied);
    }
    Ok(Plan::Commit { index, change: Change::Resize { size } })
}

/// Plans an empty replica, or a clone of `source`.
fn create(
    pool: &Pool,
    volume: VolumeId,
    replica: ReplicaId,
    incarnation: Incarnation,
    size: u64,
    source: Option<Source>,
) -> Result<Plan, StoreError> {
    if let Some(index) = pool.journal().find(replica) {
        let state = pool.state()[index].attrs();
        if state.volume != volume {
            return Err(StoreError::Exists { replica, field: "volume" });
        }
        if state.incarnation != incarnation {
            return Err(StoreError::Exists { replica, field: "incarnation" });
        }
        // The replica may have been expanded since. A node that starts from old metadata repeats
        // the original creation.
        if state.size < size {
            return Err(StoreError::Exists { replica, field: "size" });
        }
        return Ok(Plan::AlreadyApplied);
    }
    check_capacity(pool.state(), size, regions(size) as u64)?;
    let limit = types::max_replicas(pool.state().layout().capacity());
    if pool.state().replicas().len() as u32 >= limit {
        return Err(StoreError::TooManyReplicas { limit });
    }
    let source = match source {
        Some(source) => Some((locate_source(pool, source, size)?, source.snapshot)),
        None => None,
    };
    let change = Change::Create { volume, replica, incarnation, size, source };
    Ok(Plan::Commit { index: pool.journal().unused_index(), change })
}

/// The index of the source replica, if it has the snapshot and a clone of `size` bytes can hold that.
fn locate_source(pool: &Pool, source: Source, size: u64) -> Result<ReplicaIndex, StoreError> {
    let Source { replica, snapshot } = source;
    let index = pool.journal().find(replica).ok_or(StoreError::NoSnapshot { replica, snapshot })?;
    let found =
        pool.state()[index].find(snapshot).ok_or(StoreError::NoSnapshot { replica, snapshot })?;
    if size < found.size {
        return Err(StoreError::SmallerThanSource { size, least: found.size });
    }
    Ok(index)
}

/// Checks that `size` is a valid replica size, and that the pool can provision `more` additional
/// regions.
fn check_capacity(state: &PoolState, size: u64, more: u64) -> Result<(), StoreError> {
    if !size_is_valid(size) {
        return Err(StoreError::BadSize { size, max: MAX_VOLUME });
    }
    let provisioned = state.regions();
    let limit = state.layout().max_regions();
    if provisioned + more > limit {
        return Err(StoreError::OverProvisioned {
            requested: more * REGION,
            provisioned: provisioned * REGION,
            limit: limit * REGION,
        });
    }
    Ok(())
}
