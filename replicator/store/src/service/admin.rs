//! Administrative operations on replicas and snapshots. Each is idempotent, and is answered when
//! its record is durable.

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

/// The change to the state that an operation makes, or `None` if none is needed.
type Plan = Result<Option<(ReplicaIndex, Change)>, StoreError>;

pub(super) fn run(
    pool: &mut Pool,
    sessions: &mut Sessions,
    streams: &mut Streams,
    dirty: &mut DirtyBitmaps,
    op: u64,
    admin: &Admin,
    out: &mut Vec<Output>,
) {
    let record = match plan(pool, admin) {
        Err(error) => return out.push(Output::AdminDone { op, result: Err(error) }),
        Ok(None) => match admin {
            Admin::SetCatalog { bytes } => return pool.write_catalog(op, bytes, false, out),
            Admin::AppendCatalog { bytes } => return pool.write_catalog(op, bytes, true, out),
            &Admin::Grow { size, preallocated } => {
                return pool.grow(GrowRequest { op, size: size - size % BLOCK, preallocated });
            }
            Admin::ScrubMetadata => return pool.scrub_metadata(op),
            &Admin::EnableFeature(feature) => return pool.enable(op, feature, out),
            _ => pool.journal().last(),
        },
        Ok(Some((index, change))) => {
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

fn plan(pool: &Pool, admin: &Admin) -> Plan {
    if let Some(errno) = pool.failed() {
        return Err(StoreError::PoolFailed { errno });
    }
    let state = pool.state();
    let find = |replica| pool.journal().find(replica);
    match *admin {
        Admin::SetCatalog { .. } | Admin::AppendCatalog { .. } | Admin::Grow { .. } => Ok(None),
        Admin::WriteChecksums | Admin::Shutdown | Admin::EnableFeature(_) => Ok(None),
        Admin::CreateReplica { volume, replica, incarnation, size } => {
            create(pool, volume, replica, incarnation, size, None)
        }
        Admin::CloneReplica { volume, replica, incarnation, size, source, snapshot } => {
            create(pool, volume, replica, incarnation, size, Some((source, snapshot)))
        }
        Admin::Probe | Admin::RefuseNewEpochs(_) | Admin::ScrubMetadata => Ok(None),
        Admin::DeleteReplica { replica } => Ok(find(replica).map(|index| (index, Change::Delete))),
        Admin::DropSnapshot { replica, snapshot } => Ok(find(replica)
            .filter(|index| state[*index].find(snapshot).is_some())
            .map(|index| (index, Change::DropSnapshot { snapshot }))),
        Admin::KeepSnapshotsOnly { replica } => {
            let index = find(replica).ok_or(StoreError::Unknown { replica })?;
            if !state.can_remap(state.versions(index).counts(None).shared()) {
                return Err(StoreError::MapsFull);
            }
            Ok((!state[index].attrs().snapshots_only).then_some((index, Change::SnapshotsOnly)))
        }
        Admin::ReassignReplica { replica, volume } => {
            let index = find(replica).ok_or(StoreError::Unknown { replica })?;
            Ok((state[index].attrs().volume != volume)
                .then_some((index, Change::Reassign { volume })))
        }
        Admin::ResizeReplica { replica, size } => {
            let index = find(replica).ok_or(StoreError::Unknown { replica })?;
            let present = state[index].attrs().size;
            if size < present {
                return Err(StoreError::Shrink { replica, size: present, requested: size });
            }
            check_capacity(state, size, (regions(size) - regions(present)) as u64)?;
            Ok((size > present).then_some((index, Change::Resize { size })))
        }
    }
}

fn create(
    pool: &Pool,
    volume: VolumeId,
    replica: ReplicaId,
    incarnation: Incarnation,
    size: u64,
    source: Option<(ReplicaId, SnapshotId)>,
) -> Plan {
    if let Some(index) = pool.journal().find(replica) {
        let state = pool.state()[index].attrs();
        let differs = |field| Err(StoreError::Exists { replica, field });
        if state.volume != volume {
            return differs("volume");
        }
        if state.incarnation != incarnation {
            return differs("incarnation");
        }
        // The replica may have been expanded since. A node that starts from old metadata repeats
        // the original creation.
        if state.size < size {
            return differs("size");
        }
        return Ok(None);
    }
    check_capacity(pool.state(), size, regions(size) as u64)?;
    let limit = types::max_replicas(pool.state().layout().capacity());
    if pool.state().replicas().len() as u32 >= limit {
        return Err(StoreError::TooManyReplicas { limit });
    }
    let locate = |(source, snapshot)| {
        let found = pool
            .journal()
            .find(source)
            .and_then(|at| Some((at, pool.state()[at].find(snapshot)?.size)));
        match found.ok_or(StoreError::NoSnapshot { replica: source, snapshot })? {
            (_, least) if size < least => Err(StoreError::SmallerThanSource { size, least }),
            (index, _) => Ok((index, snapshot)),
        }
    };
    let source = source.map(locate).transpose()?;
    Ok(Some((
        pool.journal().unused_index(),
        Change::Create { volume, replica, incarnation, size, source },
    )))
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
