//! The door of the crate: an open pool, the step, and what can be asked of it between steps.

use types::{BLOCK, Instant, ReplicaId, SnapshotId, Tag};

use crate::api::{Input, Output, Place, PoolStats, ReplicaInfo};
use crate::error::OpenError;
use crate::format::layout::Region;
use crate::pool::Pool;
use crate::recovery::{self, OpenOptions, PoolDisk};
use crate::service::Service;

/// An open pool. Feed it [`Input`]s, do what its [`Output`]s say.
#[derive(Debug)]
pub struct Store {
    pool: Pool,
    service: Service,
}

/// Opens the pool on `disk` and recovers its state.
///
/// # Errors
/// The device is not the intact pool that `options` name; see [`OpenError`].
pub fn open(disk: &mut dyn PoolDisk, options: &OpenOptions) -> Result<Store, OpenError> {
    Ok(Store { pool: recovery::recover(disk, options)?, service: Service::default() })
}

impl Store {
    /// Takes one input and appends what has to be done to `out`. `now` never goes back.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.take(now, input, out);
        self.persist(out);
    }

    /// The first half of a step, for inputs that come together: it neither writes records nor begins a sync.
    /// Call [`Self::persist`] before waiting for anything.
    pub fn take(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.pool.set_time(now);
        self.service.step(&mut self.pool, input, out);
    }

    /// The second half: the records of all that was taken share a block of the log, and its flushes a sync.
    /// Appends only disk operations to `out`.
    pub fn persist(&mut self, out: &mut Vec<Output>) {
        if self.pool.failed().is_none() {
            self.pool.persist(out);
        }
    }

    /// The replicas in this pool, by id.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaInfo> {
        let state = self.pool.state();
        let info = |index| {
            let (replica, versions) = (state[index].attrs(), state[index].versions());
            ReplicaInfo {
                room: self.pool.space().room(state, index),
                volume: replica.volume,
                replica: replica.replica,
                incarnation: replica.incarnation,
                size: replica.size,
                allocated: versions.occupied() * state.layout().slot_size,
                sealed: replica.sealed,
                last_sealed: replica.last_sealed,
                clean: replica.in_use.is_none(),
                failed: self.pool.failure(index),
                snapshots: versions.snapshots().iter().map(|s| s.snapshot).collect(),
                retired: replica.retired,
            }
        };
        self.pool.journal().indices().map(info).collect()
    }

    /// The tag of a region of a replica (R17); nothing if there is no such replica. For checkers.
    #[must_use]
    pub fn tag(&self, replica: ReplicaId, region: u32) -> Option<Tag> {
        Some(self.pool.state()[self.pool.journal().find(replica)?].tag(Region(region)))
    }

    /// Where a block of a replica, or of a snapshot of it, lies in the pool: `None` if there is no such block here,
    /// `Some(None)` if it has no slot and reads as zeros. For checkers that look at disks.
    #[must_use]
    pub fn locate(
        &self,
        replica: ReplicaId,
        snapshot: Option<SnapshotId>,
        offset: u64,
    ) -> Option<Option<Place>> {
        let (state, index) = (self.pool.state(), self.pool.journal().find(replica)?);
        let (replica, layout) = (&state[index], state.layout());
        let (version, _) = replica.version(snapshot).filter(|(_, size)| offset < *size)?;
        let region = layout.region_of(layout.vslot_at(offset).0);
        let settled = version.is_some() || replica.tag(region) <= replica.attrs().last_sealed;
        let place = |(offset, _)| Place { offset, verified: settled && self.verifies(offset) };
        Some(self.pool.extent(index, version, offset, BLOCK).map(place))
    }

    /// Whether the checksum of the block at this pool offset is known.
    #[must_use]
    pub fn verifies(&self, offset: u64) -> bool {
        self.pool.verifies(offset)
    }

    /// The pool's numbers.
    #[must_use]
    pub fn stats(&self) -> PoolStats {
        PoolStats { flushes: self.service.flushes(), ..self.pool.stats() }
    }
}
