//! The entry point of the crate: an open pool, its step function and its queries.

use std::num::NonZeroUsize;

use types::{BLOCK, Buf, EraStamp, Instant, REGION, ReplicaId, SnapshotId};

use crate::api::{BlockLocation, FamilyInfo, Input, Output, PoolStats, ReplicaInfo, Usage};
use crate::error::OpenError;
use crate::format::layout::Region;
use crate::format::layout::ReplicaIndex;
use crate::format::span::Span;
use crate::pool::Pool;
use crate::recovery::{self, OpenOptions, PoolDisk};
use crate::service::Service;

/// An open pool. The caller feeds it [`Input`]s and carries out its [`Output`]s.
///
/// # Example
///
/// Format a pool in memory, create a replica, write a block and read it back:
///
/// ```
/// use std::collections::VecDeque;
/// use store::{Admin, FormatOptions, Input, IoResult, OpenOptions, Output, PoolDisk, SessionId, Store};
/// use types::{Buf, BufMut, Epoch, Era, Instant, crc32c};
/// use wire::{Hello, Reply, Request, Role};
///
/// struct Memory(Vec<u8>);
///
/// impl PoolDisk for Memory {
///     fn size(&self) -> u64 {
///         self.0.len() as u64
///     }
///     fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
///         let data = &self.0[offset as usize..][..buf.len()];
///         buf.as_mut_slice().copy_from_slice(data);
///         Ok(())
///     }
///     fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
///         self.0[offset as usize..][..data.len()].copy_from_slice(data.as_slice());
///         Ok(())
///     }
///     fn sync(&mut self) -> Result<(), i32> {
///         Ok(())
///     }
/// }
///
/// /// Feeds one input, carries out all disk operations that follow, and returns the reply.
/// fn run(store: &mut Store, disk: &mut Memory, input: Input) -> Option<Reply> {
///     let mut inputs = VecDeque::from([input]);
///     let mut out = Vec::new();
///     let mut answer = None;
///     while let Some(input) = inputs.pop_front() {
///         store.step(Instant(0), input, &mut out);
///         for output in out.drain(..) {
///             let (id, result) = match output {
///                 Output::Read { id, offset, len } => {
///                     let data = Buf::copy_of(&disk.0[offset as usize..][..len as usize]);
///                     (id, IoResult::Read(Ok(data)))
///                 }
///                 Output::Write { id, offset, data, .. } => {
///                     (id, IoResult::Done(disk.write_at(offset, &data)))
///                 }
///                 Output::Zero { id, offset, len } => {
///                     (id, IoResult::Done(disk.write_at(offset, &Buf::zeroed(len as usize))))
///                 }
///                 Output::Sync { id } => (id, IoResult::Done(disk.sync())),
///                 Output::Reply { reply, .. } => {
///                     answer = Some(reply);
///                     continue;
///                 }
///                 _ => continue,
///             };
///             inputs.push_back(Input::Io { id, result });
///         }
///     }
///     answer
/// }
///
/// // In production all of these ids are random UUIDs.
/// let (cluster, pool, secret, boot, volume, replica, incarnation, instance, process, to) = Default::default();
///
/// let mut disk = Memory(vec![0; 16 << 20]);
/// let extent_size = store::DEFAULT_EXTENT_SIZE;
/// store::format(&mut disk, &FormatOptions { cluster, pool, secret, extent_size, force: false })?;
/// let expected_pool = Some(pool);
/// let checksum_cache = store::DEFAULT_CHECKSUM_CACHE;
/// let options = OpenOptions { cluster, expected_pool, boot, preallocated: true, checksum_cache };
/// let mut store = store::open(&mut disk, &options)?;
///
/// // Replicas are thin, so this one can be larger than its pool.
/// let admin = Admin::CreateReplica { volume, replica, incarnation, size: 1 << 30 };
/// run(&mut store, &mut disk, Input::Admin { op: 1, admin });
///
/// // An engine opens a session, and must seal the replica at its epoch before any I/O.
/// let session = SessionId(1);
/// let sealed = Epoch(0);
/// let epoch = Epoch(1);
/// let role = Role::Engine;
/// let hello =
///     Hello { cluster, to, pool, volume, replica, incarnation, sealed, epoch, instance, process, role };
/// run(&mut store, &mut disk, Input::Open { session, hello });
/// let mut send = |seq, request| run(&mut store, &mut disk, Input::Request { session, seq, request });
/// assert!(matches!(send(1, Request::Seal), Some(Reply::Sealed(_))));
///
/// let data = Buf::copy_of(&[7; 4096]);
/// let crc = crc32c(data.as_slice());
/// let write = Request::write(8192, data.clone(), crc, Era(1));
/// assert_eq!(send(2, write), Some(Reply::Done));
/// assert_eq!(send(3, Request::Read { offset: 8192, len: 4096 }), Some(Reply::Data { data, crc }));
/// assert_eq!(store.replicas()[0].allocated, extent_size);
/// # Ok::<(), store::OpenError>(())
/// ```
#[derive(Debug)]
pub struct Store {
    pool: Pool,
    service: Service,
}

/// Opens the pool on `disk` and recovers its state.
///
/// # Errors
/// A device that is not the pool that `options` describe, or whose metadata is corrupt, is refused before
/// anything is written. After [`OpenError::Io`], recovery may have been interrupted as by a power cut, and
/// can be repeated (R13).
pub fn open(disk: &mut dyn PoolDisk, options: &OpenOptions) -> Result<Store, OpenError> {
    Ok(Store { pool: recovery::recover(disk, options)?, service: Service::default() })
}

impl Store {
    /// Handles one input and appends the resulting actions to `out`. `now` must never decrease.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.take(now, input, out);
        self.persist(out);
    }

    /// The first half of [`Self::step`], for batching inputs: it does not write log records or
    /// start a sync. Call [`Self::persist`] before waiting for further input.
    pub fn take(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        self.pool.set_time(now);
        self.service.step(&mut self.pool, input, out);
    }

    /// The second half of [`Self::step`]. The records of all inputs taken so far share one log
    /// write, and their flushes share one sync. Appends only disk operations to `out`.
    pub fn persist(&mut self, out: &mut Vec<Output>) {
        if self.pool.failed().is_none() {
            self.pool.persist(out);
        }
    }

    /// Tells the store whether its disk has no volatile cache at the moment. Only speed depends on that.
    pub fn set_write_through(&mut self, is_write_through: bool) {
        self.pool.set_write_through(is_write_through);
    }

    /// The replicas in this pool, ordered by id.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaInfo> {
        self.describe(self.pool.journal().indices())
    }

    /// Like [`Self::replicas`], for those of `ids` that are in the pool.
    #[must_use]
    pub fn replicas_among(&self, ids: &[types::ReplicaId]) -> Vec<ReplicaInfo> {
        self.describe(ids.iter().filter_map(|id| self.pool.journal().find(*id)))
    }

    fn describe(&self, indices: impl Iterator<Item = ReplicaIndex>) -> Vec<ReplicaInfo> {
        let state = self.pool.state();
        let info = |index| {
            let replica = state[index].attrs();
            let versions = state.versions(index);
            let bytes = |extents| u64::from(extents) * state.layout().extent_size;
            let usage = |version| {
                let counts = versions.counts(version);
                Usage { used: bytes(counts.mapped), exclusive: bytes(counts.exclusive) }
            };
            let snapshots = state[index].snapshots();
            ReplicaInfo {
                repeated: state[index].repeated() * state.layout().extent_size,
                usage: usage(None),
                snapshot_usage: snapshots.iter().map(|s| usage(Some(s.version))).collect(),
                available: self.pool.space().available(state, index),
                volume: replica.volume,
                replica: replica.replica,
                incarnation: replica.incarnation,
                size: replica.size,
                allocated: versions.occupied() * state.layout().extent_size,
                sealed: replica.sealed,
                last_closed: replica.last_closed,
                isr: replica.isr,
                clean: replica.in_use.is_none(),
                snapshots: snapshots.iter().map(|s| s.snapshot).collect(),
                snapshots_only: replica.snapshots_only,
                family: versions.occupied_by_family().map(|extents| FamilyInfo {
                    representative: state[versions.family().representative()].attrs().replica,
                    allocated: bytes(extents),
                }),
            }
        };
        indices.map(info).collect()
    }

    /// The durable catalog; see [`crate::Admin::SetCatalog`]. Empty if there was none, or if
    /// both of its areas are damaged.
    #[must_use]
    pub fn catalog(&self) -> &[u8] {
        self.pool.catalog()
    }

    /// The write-intent record of a region (R17), or `None` if the replica does not exist. A clone or
    /// a revert counts as a write if the region ever had data (R19). Used by test checkers.
    #[must_use]
    pub fn intent(&self, replica: ReplicaId, region: u32) -> Option<EraStamp> {
        let state = self.pool.state();
        let index = self.pool.journal().find(replica)?;
        let record = state[index].intent(Region(region));
        let oldest = state[index].snapshots().first().map(|found| found.version);
        let start = u64::from(region) * REGION;
        let extents = state.layout().logical_range(start, start + REGION);
        let is_inherited = state.versions(index).mapped(oldest, extents).next().is_some();
        let had_data = record > EraStamp::default() || is_inherited;
        Some(if had_data { record.max(state[index].attrs().replaced) } else { record })
    }

    /// Locates a block of a replica or of one of its snapshots. Returns `None` if there is no such
    /// block, and `Some(None)` if it is unallocated and reads as zeros. Used by test checkers that
    /// inspect the disk.
    #[must_use]
    pub fn locate(
        &self,
        replica: ReplicaId,
        snapshot: Option<SnapshotId>,
        offset: u64,
    ) -> Option<Option<BlockLocation>> {
        let state = self.pool.state();
        let index = self.pool.journal().find(replica)?;
        let replica = &state[index];
        let layout = state.layout();
        let (version, _) = replica.version(snapshot).filter(|(_, size)| offset < *size)?;
        let region = layout.region_of(layout.logical_at(offset).0);
        let trusted = version.is_some() || replica.intent(region) <= replica.attrs().last_closed;
        let location = |span: Span| BlockLocation { offset: span.offset, trusted };
        Some(self.pool.span(index, version, offset, BLOCK).map(location))
    }

    /// Whether the checksum of the block at this pool offset is known. `read` returns the block at a
    /// pool offset, or `None` if it is unreadable. Used by test checkers.
    #[must_use]
    pub fn verifies(&self, offset: u64, read: impl FnMut(u64) -> Option<Buf>) -> bool {
        self.pool.verifies(offset, read)
    }

    /// The replicas in which a crash has left blocks without a trusted checksum, each with the bytes of the
    /// regions that an engine has yet to check.
    #[must_use]
    pub fn unverified(&self) -> Vec<(ReplicaId, u64)> {
        let state = self.pool.state();
        self.pool
            .unverified()
            .bytes()
            .map(|(index, bytes)| (state[index].attrs().replica, bytes))
            .collect()
    }

    /// The regions in which a read has met damage that no engine has checked yet, each with its replica.
    #[must_use]
    pub fn suspects(&self) -> Vec<(ReplicaId, u32)> {
        let mut suspects = Vec::new();
        for (index, state) in self.pool.state().replicas() {
            suspects
                .extend(self.pool.suspects(index).map(|region| (state.attrs().replica, region)));
        }
        suspects
    }

    /// Sets how many entries of the maps a step may visit after a removal. Tests lower it, so that other
    /// work overlaps with the cleanup even in a tiny pool.
    pub fn limit_cleanup(&mut self, work: NonZeroUsize) {
        self.pool.limit_cleanup(work.get());
    }

    /// Sets whether sessions are refused that would seal a replica at a later epoch (R32). A pool
    /// that has just been opened accepts them.
    pub fn refuse_new_epochs(&mut self, refuse: bool) {
        self.service.refuse_new_epochs(refuse);
    }

    #[must_use]
    pub fn stats(&self) -> PoolStats {
        self.service.stats(&self.pool)
    }
}
