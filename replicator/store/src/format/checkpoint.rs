//! The checkpoint: a consistent image of the pool's entire persistent state, at the start of a
//! metadata area.
//!
//! ```text
//! header block: magic, CRC of the block, CRC of the body, generation, first LSN of the log that
//!               follows, length of the body, format version
//! body:         for each replica: attributes, write-intent records (run-length encoded),
//!               snapshots, redirect map, sparse extents, extent map of the head, retained
//!               extents, unconfirmed blocks
//! ```
//!
//! The blocks are written in any order, and are synced before a superblock points to them. A
//! damaged checkpoint under a valid superblock therefore always means corruption, never an
//! interrupted write.

use bytemuck::{Pod, Zeroable};
use smallvec::smallvec;
use types::{
    BLOCK, BootId, Buf, BufMut, EngineInstance, Epoch, EraStamp, Incarnation, IsrMark, Process,
    ReplicaId, SnapshotId, VolumeId, crc32c,
};

use super::block::{block_is_intact, checksum_block};
use super::fields::{Reader, Writer};
use super::layout::{
    FORMAT_VERSION, Generation, Layout, LogicalBlock, LogicalExtent, Lsn, PhysicalExtent, Region,
    ReplicaIndex, Version,
};
use super::record::Change;
use super::redirect::{Bitmap, Fingerprint};
use crate::error::OpenError;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 8],
    /// CRC32C of the block with this field zero.
    crc: u32,
    body_crc: u32,
    generation: u64,
    first_lsn: u64,
    body_len: u64,
    /// Informational. Recovery checks only the version in the superblock.
    format: u64,
}

const _: () = assert!(size_of::<Header>() == 48);
const MAGIC: [u8; 8] = *b"HFCHECKP";
pub(crate) const CRC_AT: usize = 8;

/// The persistent state of a replica, apart from its write-intent records, snapshots and extents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) volume: VolumeId,
    pub(crate) replica: ReplicaId,
    pub(crate) incarnation: Incarnation,
    /// Bytes.
    pub(crate) size: u64,
    /// The replica refuses lower epochs, and also this epoch from any engine but `instance` (R3).
    pub(crate) sealed: Epoch,
    pub(crate) instance: EngineInstance,
    /// The daemon whose engine may hold a lease under the current seal. If set, all leases from
    /// earlier seals have ended. `None` means that no lease has been recorded under this seal, and
    /// that an earlier one may still be running (R3).
    pub(crate) leased: Option<Process>,
    /// The last closed era (R18). The on-disk checksum table is valid for every region whose
    /// write-intent record is not later than this.
    pub(crate) last_closed: EraStamp,
    /// The replicas that were in sync when an engine last told this one (R30).
    pub(crate) isr: IsrMark,
    /// The boot under which the replica has been written since its last clean close (R9).
    pub(crate) in_use: Option<BootId>,
    /// The head has been discarded, and only snapshots remain.
    pub(crate) snapshots_only: bool,
}

/// A snapshot of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) snapshot: SnapshotId,
    pub(crate) version: Version,
    /// The volume's size in bytes when the snapshot was taken.
    pub(crate) size: u64,
}

/// A physical extent that the head no longer maps, but that a snapshot uses or that is the base of
/// a redirect extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retained {
    /// The first version that does not use it.
    pub(crate) died: Version,
    pub(crate) physical: PhysicalExtent,
}

/// Builds a checkpoint. For each replica, call all methods in the order in which they are defined.
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    pub(crate) fn new(replicas: u32) -> Self {
        Self(replicas.to_le_bytes().to_vec())
    }

    /// Starts a replica. `intents` has one write-intent record per region.
    pub(crate) fn replica(
        &mut self,
        index: ReplicaIndex,
        replica: &Attributes,
        intents: &[EraStamp],
    ) {
        let mut body = Writer(&mut self.0);
        body.u32(index.0);
        body.id(replica.volume.as_bytes());
        body.id(replica.replica.as_bytes());
        body.id(replica.incarnation.as_bytes());
        body.u64(replica.size);
        body.u64(replica.sealed.0);
        body.id(replica.instance.as_bytes());
        body.u8(u8::from(replica.leased.is_some()));
        body.process(&replica.leased.unwrap_or_default());
        body.stamp(replica.last_closed);
        body.isr_mark(&replica.isr);
        body.u8(u8::from(replica.in_use.is_some()));
        body.id(replica.in_use.unwrap_or_default().as_bytes());
        self.list(intents.chunk_by(|a, b| a == b), |body, run| {
            body.u32(run.len() as u32);
            body.stamp(run[0]);
        });
        Writer(&mut self.0).u8(u8::from(replica.snapshots_only));
    }

    /// The version of the head, and the snapshots, oldest first.
    pub(crate) fn snapshots(&mut self, now: Version, snapshots: &[Snapshot]) {
        Writer(&mut self.0).u32(now.0);
        self.list(snapshots.iter(), |body, found| {
            body.id(found.snapshot.as_bytes());
            body.u32(found.version.0);
            body.u64(found.size);
        });
    }

    /// The redirect map: for each redirect extent its logical extent, the version that created it,
    /// and the blocks that it holds. A second call adds the same for the sparse extents.
    pub(crate) fn redirects<'a>(
        &mut self,
        redirects: impl Iterator<Item = (LogicalExtent, Version, &'a Bitmap)>,
    ) {
        self.list(redirects, |body, (logical, born, present)| {
            body.u32(logical.0);
            body.u32(born.0);
            present.0.iter().for_each(|word| body.u64(*word));
        });
    }

    /// The extents of the head and the retained extents, each with the version that created it.
    pub(crate) fn extents(
        &mut self,
        head: impl Iterator<Item = (LogicalExtent, PhysicalExtent, Version)>,
        retained: impl Iterator<Item = (LogicalExtent, Version, Retained)>,
    ) {
        self.list(head, |body, (logical, physical, born)| {
            body.u32(logical.0);
            body.u32(physical.0);
            body.u32(born.0);
        });
        self.list(retained, |body, (logical, born, found)| {
            body.u32(logical.0);
            body.u32(found.physical.0);
            body.u32(born.0);
            body.u32(found.died.0);
        });
    }

    /// The redirected blocks whose data may not be durable.
    pub(crate) fn unconfirmed(
        &mut self,
        blocks: impl Iterator<Item = (LogicalBlock, Fingerprint)>,
    ) {
        self.list(blocks, |body, (block, fingerprint)| {
            body.block(block);
            body.fingerprint(fingerprint);
        });
    }

    /// Writes a count, followed by the items.
    fn list<T>(&mut self, items: impl Iterator<Item = T>, write: impl Fn(&mut Writer<'_>, T)) {
        let at = self.0.len();
        let mut body = Writer(&mut self.0);
        body.u32(0);
        let count = items.fold(0u32, |count, item| {
            write(&mut body, item);
            count + 1
        });
        self.0[at..at + size_of::<u32>()].copy_from_slice(&count.to_le_bytes());
    }

    /// The blocks of the checkpoint, header first, as one buffer.
    pub(crate) fn finish(self, generation: Generation, first_lsn: Lsn) -> Buf {
        let body = self.0;
        let mut header = Header::zeroed();
        header.magic = MAGIC;
        header.format = FORMAT_VERSION.into();
        header.body_crc = crc32c(&body);
        header.generation = generation.0;
        header.first_lsn = first_lsn.0;
        header.body_len = body.len() as u64;
        let block = BLOCK as usize;
        let mut buf = BufMut::zeroed(block + body.len().next_multiple_of(block));
        let bytes = buf.as_mut_slice();
        bytes[..size_of::<Header>()].copy_from_slice(bytemuck::bytes_of(&header));
        checksum_block(&mut bytes[..block], CRC_AT);
        bytes[block..block + body.len()].copy_from_slice(&body);
        buf.freeze()
    }
}

/// One decoded item of a replica's checkpoint. Items come in the order of the variants.
pub(crate) enum Entry {
    /// An attribute or a run of write-intent records, expressed as the log record that would set
    /// it. Unconfirmed blocks also use this variant, but come last.
    Change(Change),
    /// The version of the head, and the snapshots, oldest first.
    Snapshots { now: Version, snapshots: Vec<Snapshot>, snapshots_only: bool },
    /// Marks one of the following extents as a redirect extent, or as a `sparse` one.
    RedirectExtent { logical: LogicalExtent, born: Version, present: Bitmap, sparse: bool },
    /// An extent of the head.
    Head { logical: LogicalExtent, physical: PhysicalExtent, born: Version },
    /// An extent that the head no longer maps.
    Retained { logical: LogicalExtent, born: Version, retained: Retained },
}

/// A checkpoint whose header is intact.
pub(crate) struct Checkpoint(Header);

impl Checkpoint {
    /// Decodes the first block of an area, which must belong to `generation`.
    pub(crate) fn decode(
        block: &[u8],
        layout: &Layout,
        generation: Generation,
    ) -> Result<Self, OpenError> {
        let header: Header = bytemuck::pod_read_unaligned(&block[..size_of::<Header>()]);
        if header.magic != MAGIC || !block_is_intact(block, CRC_AT) {
            return Err(corrupt("the header is damaged"));
        }
        if header.generation != generation.0 {
            return Err(corrupt("the header belongs to another generation"));
        }
        if header.body_len > (layout.checkpoint_blocks - 1) * BLOCK {
            return Err(corrupt("the body does not fit in the checkpoint area"));
        }
        Ok(Self(header))
    }

    /// The first LSN of the log that follows this checkpoint.
    pub(crate) fn first_lsn(&self) -> Lsn {
        Lsn(self.0.first_lsn)
    }

    /// The size of the body in bytes, rounded up to whole blocks.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.0.body_len.next_multiple_of(BLOCK)
    }

    /// Decodes the body in `blocks` and passes each entry to `take`. Stops at the first entry that
    /// `take` rejects.
    pub(crate) fn entries(
        &self,
        blocks: &[u8],
        mut take: impl FnMut(ReplicaIndex, Entry) -> Result<(), &'static str>,
    ) -> Result<(), OpenError> {
        let body = &blocks[..self.0.body_len as usize];
        if crc32c(body) != self.0.body_crc {
            return Err(corrupt("the body is damaged"));
        }
        let mut reason = "the body ends early";
        decode_body(Reader(body), |index, entry| {
            take(index, entry).map_err(|what| reason = what).ok()
        })
        .ok_or_else(|| corrupt(reason))
    }
}

fn corrupt(reason: &str) -> OpenError {
    OpenError::CheckpointCorrupt { reason: reason.to_owned() }
}

fn decode_body(
    mut from: Reader<'_>,
    mut take: impl FnMut(ReplicaIndex, Entry) -> Option<()>,
) -> Option<()> {
    for _ in 0..from.u32()? {
        let index = ReplicaIndex(from.u32()?);
        decode_replica(&mut from, |change| take(index, Entry::Change(change)))?;
        decode_versions(&mut from, |entry| take(index, entry))?;
    }
    from.0.is_empty().then_some(())
}

fn decode_replica(from: &mut Reader<'_>, mut take: impl FnMut(Change) -> Option<()>) -> Option<()> {
    let create = Change::Create {
        volume: VolumeId::from_bytes(from.id()?),
        replica: ReplicaId::from_bytes(from.id()?),
        incarnation: Incarnation::from_bytes(from.id()?),
        size: from.u64()?,
    };
    let seal = Change::Seal {
        epoch: Epoch(from.u64()?),
        instance: EngineInstance::from_bytes(from.id()?),
    };
    let leased = from.u8()? != 0;
    let process = from.process()?;
    let era = Change::CloseEra { stamp: from.stamp()? };
    let mark = from.isr_mark()?;
    let used = from.u8()? != 0;
    let boot = BootId::from_bytes(from.id()?);
    let changes = [create, seal, era];
    let marks = [
        leased.then_some(Change::Leased { process }),
        Some(Change::Isr { mark }),
        used.then_some(Change::InUse { boot }),
    ];
    for change in changes.into_iter().chain(marks.into_iter().flatten()) {
        take(change)?;
    }
    let mut next = 0;
    for _ in 0..from.u32()? {
        let (first, count) = (Region(next), from.u32()?);
        next = first.0.checked_add(count)?;
        take(Change::Intent { stamp: from.stamp()?, first, count })?;
    }
    Some(())
}

fn decode_versions(from: &mut Reader<'_>, mut take: impl FnMut(Entry) -> Option<()>) -> Option<()> {
    let snapshots_only = from.u8()? != 0;
    let now = Version(from.u32()?);
    let mut snapshots = Vec::new();
    for _ in 0..from.u32()? {
        snapshots.push(Snapshot {
            snapshot: SnapshotId::from_bytes(from.id()?),
            version: Version(from.u32()?),
            size: from.u64()?,
        });
    }
    take(Entry::Snapshots { now, snapshots, snapshots_only })?;
    for sparse in [false, true] {
        for _ in 0..from.u32()? {
            let (logical, born) = (LogicalExtent(from.u32()?), Version(from.u32()?));
            let present = Bitmap([from.u64()?, from.u64()?, from.u64()?, from.u64()?]);
            take(Entry::RedirectExtent { logical, born, present, sparse })?;
        }
    }
    for _ in 0..from.u32()? {
        let (logical, physical, born) =
            (LogicalExtent(from.u32()?), PhysicalExtent(from.u32()?), Version(from.u32()?));
        take(Entry::Head { logical, physical, born })?;
    }
    for _ in 0..from.u32()? {
        let (logical, physical, born) =
            (LogicalExtent(from.u32()?), PhysicalExtent(from.u32()?), Version(from.u32()?));
        let retained = Retained { died: Version(from.u32()?), physical };
        take(Entry::Retained { logical, born, retained })?;
    }
    for _ in 0..from.u32()? {
        let (first, fingerprints) = (from.block()?, smallvec![from.fingerprint()?]);
        take(Entry::Change(Change::Redirected { first, fingerprints }))?;
    }
    Some(())
}
