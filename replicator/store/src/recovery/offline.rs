//! Reads a pool without writing to it, even if it was not closed cleanly or is damaged.

use std::collections::{BTreeMap, BTreeSet};

use types::{BLOCK, Buf, BufMut, ClusterId, Epoch, PoolId, ReplicaId, SnapshotId, VolumeId};

use super::disk::{self, PoolDisk};
use super::survey::{Survey, survey};
use super::{catalog, replay, scavenge, unconfirmed};
use crate::api::MetadataPart;
use crate::error::OpenError;
use crate::format::layout::{PhysicalExtent, ReplicaIndex, Version};
use crate::format::lost::{MarkerSecret, is_lost};
use crate::format::span::Span;
use crate::format::superblock::Superblock;
use crate::pool::ChecksumTable;
use crate::state::{PoolState, ReplicaState};

const EIO: i32 = 5;

/// Keeps the blocks that recovery writes in memory.
struct ReadOnly<'a> {
    disk: &'a mut dyn PoolDisk,
    written: BTreeMap<u64, Buf>,
}

impl PoolDisk for ReadOnly<'_> {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn sector_size(&self) -> u32 {
        self.disk.sector_size()
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        let end = offset + buf.len() as u64;
        if end > self.size() {
            return Err(EIO);
        }
        self.disk.read_at(offset, buf)?;
        for (at, block) in self.written.range(offset..end) {
            let out = &mut buf.as_mut_slice()[(at - offset) as usize..];
            out[..block.len()].copy_from_slice(block.as_slice());
        }
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        for at in (0..data.len()).step_by(BLOCK as usize) {
            self.written.insert(offset + at as u64, data.slice(at..at + BLOCK as usize));
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        Ok(())
    }
}

/// The identity and the condition of an [`OfflinePool`].
#[derive(Clone, Debug)]
pub struct PoolSummary {
    pub cluster: ClusterId,
    pub pool: PoolId,
    /// Bytes usable for data.
    pub capacity: u64,
    /// See [`crate::Store::catalog`].
    pub catalog: Vec<u8>,
    /// Describes other data that has been written over the pool.
    pub overwritten: Option<String>,
    /// Damage to the metadata. If there is any, replicas may be missing or lack changes.
    pub damage: Vec<OpenError>,
    /// The redundant parts that are damaged or outdated. No data depends on them.
    pub degraded: Vec<MetadataPart>,
}

/// A replica of an [`OfflinePool`].
#[derive(Clone, Debug)]
pub struct OfflineReplica {
    pub volume: VolumeId,
    pub replica: ReplicaId,
    /// Bytes of the pool that the replica and its snapshots occupy.
    pub allocated: u64,
    /// The highest sealed epoch (R3).
    pub sealed: Epoch,
    /// Whether the last engine closed cleanly.
    pub clean: bool,
    /// `None` if only the snapshots are kept.
    pub head: Option<Image>,
    /// Oldest first.
    pub snapshots: Vec<(SnapshotId, Image)>,
}

/// The head or a snapshot of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Image {
    /// Bytes.
    pub size: u64,
    index: ReplicaIndex,
    version: Option<Version>,
}

/// Consecutive allocated blocks of an [`Image`].
#[derive(Debug)]
pub struct Chunk {
    /// Bytes from the start of the volume.
    pub offset: u64,
    /// Damaged blocks are replaced with zeros.
    pub data: Buf,
    /// Volume offsets of the blocks that are unreadable or do not match their checksums.
    pub damaged: Vec<u64>,
    /// The number of blocks without a checksum, because they were written shortly before a crash.
    pub unverified: u64,
}

/// A pool that is open for reading. It shows what [`crate::open`] would recover.
pub struct OfflinePool<'a> {
    disk: ReadOnly<'a>,
    summary: PoolSummary,
    secret: MarkerSecret,
    state: PoolState,
    checksums: ChecksumTable,
    contested: BTreeSet<PhysicalExtent>,
}

impl<'a> OfflinePool<'a> {
    /// Reads the metadata. `disk` is never written or synced.
    ///
    /// # Errors
    /// Only if the device has no usable superblock. Other damage does not fail the call, and is listed in
    /// [`PoolSummary::damage`].
    pub fn open(disk: &'a mut dyn PoolDisk) -> Result<Self, OpenError> {
        let mut disk = ReadOnly { disk, written: BTreeMap::new() };
        let Survey { superblock, stale, needs_label, overwritten, .. } = survey(&mut disk)?;
        let Superblock { cluster, pool, secret, layout, .. } = superblock;
        let mut damage = Vec::new();
        let mut degraded = Vec::new();
        if disk.size() < layout.size {
            damage.push(OpenError::TooSmall { size: disk.size(), needed: layout.size });
        }
        let (mut state, contested) = match replay::state(&mut disk, &superblock) {
            Ok(replayed) => {
                degraded.extend(replayed.damage.parts);
                damage.extend(replayed.damage.unreadable_end);
                (replayed.state, BTreeSet::new())
            }
            Err(error) => {
                damage.push(error);
                scavenge::scavenge(&mut disk, &superblock)
            }
        };
        if let Err(error) = unconfirmed::resolve(&mut disk, secret, &mut state) {
            damage.push(error);
        }
        let copies = catalog::read(&mut disk, &layout);
        if needs_label {
            degraded.push(MetadataPart::Label);
        }
        if !stale.is_empty() {
            degraded.push(MetadataPart::Superblock);
        }
        if !copies.clean {
            degraded.push(MetadataPart::Catalog);
        }
        let summary = PoolSummary {
            cluster,
            pool,
            capacity: layout.capacity(),
            catalog: copies.newest.map(|newest| newest.catalog.bytes).unwrap_or_default(),
            overwritten,
            damage,
            degraded,
        };
        let checksums = ChecksumTable::new(&superblock, &state, 0);
        Ok(Self { secret, disk, summary, state, checksums, contested })
    }

    #[must_use]
    pub fn summary(&self) -> &PoolSummary {
        &self.summary
    }

    #[must_use]
    pub fn replicas(&self) -> Vec<OfflineReplica> {
        self.state.replicas().map(|(index, replica)| self.describe(index, replica)).collect()
    }

    fn describe(&self, index: ReplicaIndex, replica: &ReplicaState) -> OfflineReplica {
        let attrs = replica.attrs();
        let head = Image { size: attrs.size, index, version: None };
        let mut snapshots = Vec::new();
        for snapshot in replica.snapshots() {
            let image = Image { size: snapshot.size, index, version: Some(snapshot.version) };
            snapshots.push((snapshot.snapshot, image));
        }
        OfflineReplica {
            volume: attrs.volume,
            replica: attrs.replica,
            allocated: self.state.versions(index).occupied() * self.state.layout().extent_size,
            sealed: attrs.sealed,
            clean: attrs.in_use.is_none(),
            head: if attrs.snapshots_only { None } else { Some(head) },
            snapshots,
        }
    }

    /// Reads and verifies the allocated parts of `image`, in ascending order and at most 1 MiB at a
    /// time. The other parts are zeros.
    pub fn read(&mut self, image: Image) -> impl Iterator<Item = Chunk> + use<'_, 'a> {
        let mut offset = 0;
        std::iter::from_fn(move || {
            while offset < image.size {
                let most = (image.size - offset).min(types::REGION);
                if let Some(span) = self.state.span(image.index, image.version, offset, most) {
                    let chunk = self.chunk(offset, span);
                    offset += span.len;
                    return Some(chunk);
                }
                offset += self.state.gap(image.index, image.version, offset);
            }
            None
        })
    }

    fn chunk(&mut self, offset: u64, span: Span) -> Chunk {
        let Span { offset: start, len } = span;
        let Self { disk, state, secret, contested, checksums, .. } = self;
        let (mut data, unreadable) = disk::read_blocks(disk, start, len);
        let read_page = |at| disk::read(disk, at, BLOCK).ok().map(BufMut::freeze);
        let checksums = checksums.look_up(span, Some(data.as_slice()), read_page);
        let mut damaged = Vec::new();
        let mut unverified = 0;
        for (index, block) in (0..).zip(data.as_mut_slice().chunks_exact_mut(BLOCK as usize)) {
            let at = start + index * BLOCK;
            let usable = unreadable.iter().all(|bad| bad.within != index * BLOCK)
                && !contested.contains(&state.layout().physical_at(at).0);
            match checksums[index as usize] {
                Some(checksum) if usable && checksum == types::crc32c(block) => {}
                None if usable && !is_lost(block, *secret, at) => unverified += 1,
                _ => {
                    block.fill(0);
                    damaged.push(offset + index * BLOCK);
                }
            }
        }
        Chunk { offset, data: data.freeze(), damaged, unverified }
    }
}
