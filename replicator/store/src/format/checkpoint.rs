//! A checkpoint: the whole durable state at one moment, at the start of a metadata area.
//!
//! ```text
//! header block: magic, CRC of the block, generation, first LSN of the log behind it, CRC and length of the body, format
//! body:         replicas, each with its tags in runs of equal ones, its snapshots, its overlays, its map,
//!               what the head does not map, and its unconfirmed blocks
//! ```
//!
//! The blocks are written in any order and synced before the superblock names them, so a damaged
//! checkpoint under a valid superblock is damage, never a crash.

use bytemuck::{Pod, Zeroable};
use types::{
    BLOCK, BootId, Buf, BufMut, EngineInstance, Epoch, Incarnation, Process, ReplicaId, SnapshotId,
    Tag, VolumeId, crc32c,
};

use super::block::{block_is_intact, seal_block};
use super::fields::{Reader, Writer};
use super::layout::{
    FORMAT_VERSION, Generation, Layout, Lsn, Region, ReplicaIndex, Slot, VBlock, VSlot, Version,
};
use super::overlay::{Bitmap, Fingerprint};
use super::record::Change;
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
    /// Of the body; zero stands for 2. The superblock of a pool that is being opened may name a later one.
    format: u64,
}

const _: () = assert!(size_of::<Header>() == 48);
const MAGIC: [u8; 8] = *b"HFCHECKP";
pub(crate) const CRC_AT: usize = 8;

/// What the pool remembers of a replica, besides its tags, snapshots and slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    pub(crate) volume: VolumeId,
    pub(crate) replica: ReplicaId,
    pub(crate) incarnation: Incarnation,
    /// Bytes.
    pub(crate) size: u64,
    /// Lower epochs are refused, and so is another instance at this one (R3).
    pub(crate) sealed: Epoch,
    pub(crate) instance: EngineInstance,
    /// The daemon of the engine that may hold a lease under this seal; no lease of an earlier one is
    /// left. `None`: nobody does yet, and one of an earlier seal may run on (R3).
    pub(crate) leased: Option<Process>,
    /// R18; the checksum table is right for all regions with a tag up to this.
    pub(crate) last_sealed: Tag,
    /// Boot of the writes since the last clean close (R9).
    pub(crate) in_use: Option<BootId>,
    /// Errno of the permanent failure (R13).
    pub(crate) failed: Option<i32>,
    /// It has no contents of its own any more, only snapshots.
    pub(crate) retired: bool,
}

/// A snapshot of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    pub(crate) snapshot: SnapshotId,
    pub(crate) version: Version,
    /// Of the replica at that time, in bytes.
    pub(crate) size: u64,
}

/// A slot that only snapshots use, or that lies under an overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retained {
    /// The first version that does not use it.
    pub(crate) died: Version,
    pub(crate) slot: Slot,
}

/// A checkpoint in the making: each replica is told by all the methods, in their order.
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    pub(crate) fn new(replicas: u32) -> Self {
        Self(replicas.to_le_bytes().to_vec())
    }

    /// Begins a replica, with the tag of each of its regions.
    pub(crate) fn replica(&mut self, index: ReplicaIndex, replica: &Attributes, tags: &[Tag]) {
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
        body.tag(replica.last_sealed);
        body.u8(u8::from(replica.in_use.is_some()));
        body.id(replica.in_use.unwrap_or_default().as_bytes());
        body.u8(u8::from(replica.failed.is_some()));
        body.u32(replica.failed.unwrap_or_default().cast_unsigned());
        self.list(tags.chunk_by(|a, b| a == b), |body, run| {
            body.u32(run.len() as u32);
            body.tag(run[0]);
        });
        Writer(&mut self.0).u8(u8::from(replica.retired));
    }

    /// The version of its head, and its snapshots, oldest first.
    pub(crate) fn snapshots(&mut self, now: Version, snapshots: &[Snapshot]) {
        Writer(&mut self.0).u32(now.0);
        self.list(snapshots.iter(), |body, found| {
            body.id(found.snapshot.as_bytes());
            body.u32(found.version.0);
            body.u64(found.size);
        });
    }

    /// Which of its slots, by piece and birth, are overlays, and what they have.
    pub(crate) fn overlays<'a>(
        &mut self,
        overlays: impl Iterator<Item = (VSlot, Version, &'a Bitmap)>,
    ) {
        self.list(overlays, |body, (vslot, born, present)| {
            body.u32(vslot.0);
            body.u32(born.0);
            present.0.iter().for_each(|word| body.u64(*word));
        });
    }

    /// The slots of its head, and those that only snapshots use, each with its birth.
    pub(crate) fn slots(
        &mut self,
        head: impl Iterator<Item = (VSlot, Slot, Version)>,
        retained: impl Iterator<Item = (VSlot, Version, Retained)>,
    ) {
        self.list(head, |body, (vslot, slot, born)| {
            body.u32(vslot.0);
            body.u32(slot.0);
            body.u32(born.0);
        });
        self.list(retained, |body, (vslot, born, found)| {
            body.u32(vslot.0);
            body.u32(found.slot.0);
            body.u32(born.0);
            body.u32(found.died.0);
        });
    }

    /// The redirected blocks whose data may not be durable.
    pub(crate) fn unconfirmed(&mut self, blocks: impl Iterator<Item = (VBlock, Fingerprint)>) {
        self.list(blocks, |body, (block, fingerprint)| {
            body.block(block);
            body.fingerprint(fingerprint);
        });
    }

    /// How many `items` there are, and each.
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
        seal_block(&mut bytes[..block], CRC_AT);
        bytes[block..block + body.len()].copy_from_slice(&body);
        buf.freeze()
    }
}

/// One thing that a checkpoint says of a replica. They come in the order of the variants.
pub(crate) enum Entry {
    /// Its attributes and tags, as the records that would lead to them. Likewise, last of all, its unconfirmed blocks.
    Change(Change),
    /// The version of its head, and its snapshots, oldest first.
    Snapshots { now: Version, snapshots: Vec<Snapshot>, retired: bool },
    /// One of the slots that follow is an overlay.
    Overlay { vslot: VSlot, born: Version, present: Bitmap },
    /// A slot of its head.
    Head { vslot: VSlot, slot: Slot, born: Version },
    /// A slot that only snapshots use.
    Retained { vslot: VSlot, born: Version, retained: Retained },
}

/// A checkpoint whose header is intact.
pub(crate) struct Checkpoint(Header);

impl Checkpoint {
    /// From the first block of an area that should be of `generation`.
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
            return Err(corrupt("the header is of another generation"));
        }
        if header.body_len > (layout.checkpoint_blocks - 1) * BLOCK {
            return Err(corrupt("the body is longer than its place"));
        }
        Ok(Self(header))
    }

    /// Of the log behind it.
    pub(crate) fn first_lsn(&self) -> Lsn {
        Lsn(self.0.first_lsn)
    }

    /// Bytes of the blocks behind the header that hold the body.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.0.body_len.next_multiple_of(BLOCK)
    }

    /// Hands what those `blocks` say to `take`, until that names what is wrong with an entry.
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
        decode_body(Reader(body), self.0.format == 0, |index, entry| {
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
    format_2: bool,
    mut take: impl FnMut(ReplicaIndex, Entry) -> Option<()>,
) -> Option<()> {
    for _ in 0..from.u32()? {
        let index = ReplicaIndex(from.u32()?);
        decode_replica(&mut from, format_2, |change| take(index, Entry::Change(change)))?;
        decode_versions(&mut from, format_2, |entry| take(index, entry))?;
    }
    from.0.is_empty().then_some(())
}

fn decode_replica(
    from: &mut Reader<'_>,
    format_2: bool,
    mut take: impl FnMut(Change) -> Option<()>,
) -> Option<()> {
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
    let era = Change::SealEra { tag: from.tag()? };
    let used = from.u8()? != 0;
    let boot = BootId::from_bytes(from.id()?);
    let failed = from.u8()? != 0;
    let errno = from.u32()?.cast_signed();
    let changes = [create, seal, era];
    let marks = [
        leased.then_some(Change::Leased { process }),
        used.then_some(Change::InUse { boot }),
        failed.then_some(Change::Failed { errno }),
    ];
    for change in changes.into_iter().chain(marks.into_iter().flatten()) {
        take(change)?;
    }
    let mut next = 0;
    for _ in 0..from.u32()? {
        // Format 2 leaves out what has no tag, and so says where each run begins.
        let (first, count) = (Region(if format_2 { from.u32()? } else { next }), from.u32()?);
        next = first.0.checked_add(count)?;
        take(Change::Tag { tag: from.tag()?, first, count })?;
    }
    Some(())
}

fn decode_versions(
    from: &mut Reader<'_>,
    format_2: bool,
    mut take: impl FnMut(Entry) -> Option<()>,
) -> Option<()> {
    let retired = from.u8()? != 0;
    let now = Version(from.u32()?);
    let mut snapshots = Vec::new();
    for _ in 0..from.u32()? {
        snapshots.push(Snapshot {
            snapshot: SnapshotId::from_bytes(from.id()?),
            version: Version(from.u32()?),
            size: from.u64()?,
        });
    }
    take(Entry::Snapshots { now, snapshots, retired })?;
    let overlays = if format_2 { 0 } else { from.u32()? };
    for _ in 0..overlays {
        let (vslot, born) = (VSlot(from.u32()?), Version(from.u32()?));
        let present = Bitmap([from.u64()?, from.u64()?, from.u64()?, from.u64()?]);
        take(Entry::Overlay { vslot, born, present })?;
    }
    for _ in 0..from.u32()? {
        let (vslot, slot, born) = (VSlot(from.u32()?), Slot(from.u32()?), Version(from.u32()?));
        take(Entry::Head { vslot, slot, born })?;
    }
    for _ in 0..from.u32()? {
        let (vslot, slot, born) = (VSlot(from.u32()?), Slot(from.u32()?), Version(from.u32()?));
        let retained = Retained { died: Version(from.u32()?), slot };
        take(Entry::Retained { vslot, born, retained })?;
    }
    let unconfirmed = if format_2 { 0 } else { from.u32()? };
    for _ in 0..unconfirmed {
        let (block, fingerprint) = (from.block()?, from.fingerprint()?);
        take(Entry::Change(Change::Redirected { block, fingerprint }))?;
    }
    Some(())
}
