//! Records of the metadata log: every change of durable state is one of these.

use types::{
    BootId, EngineInstance, Epoch, Incarnation, Process, ReplicaId, SnapshotId, Tag, VolumeId,
};

use super::fields::{Reader, Writer};
use super::layout::{Region, ReplicaIndex, Slot, VBlock, VSlot, Version};
use super::overlay::Fingerprint;

/// A change of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It begins to exist, empty.
    Create { volume: VolumeId, replica: ReplicaId, incarnation: Incarnation, size: u64 },
    /// It is gone, and with it its map: its slots are free.
    Delete,
    /// It grew (R25).
    Resize { size: u64 },
    /// It promised to refuse lower epochs (R3).
    Seal { epoch: Epoch, instance: EngineInstance },
    /// The seal is over, and this daemon's engine may hold a lease from here on (R3, R8).
    Leased { process: Process },
    /// Everything up to this tag is on every ISR member, and the checksum table says so (R18).
    SealEra { tag: Tag },
    /// It is about to be written under this boot (R9).
    InUse { boot: BootId },
    /// Its engine closed cleanly (R20).
    Clean,
    /// It failed for good with this errno (R13).
    Failed { errno: i32 },
    /// Regions are about to be written under this tag (R17).
    Tag { tag: Tag, first: Region, count: u32 },
    /// A piece of it is in a slot now.
    Map { vslot: VSlot, slot: Slot },
    /// Pieces of it are in no slot any more and read as zeros.
    Unmap { first: VSlot, count: u32 },
    /// What it holds now is a snapshot (R26): slots in use now are not written any more.
    Snapshot { snapshot: SnapshotId, size: u64 },
    /// A snapshot is gone, and slots that only it used are free.
    DropSnapshot { snapshot: SnapshotId },
    /// A piece that snapshots use was copied, for writing, to this slot. Only logs of format 2 have it.
    Copied { vslot: VSlot, slot: Slot },
    /// It is empty for good, and kept for its snapshots.
    Retired,
    /// A piece that snapshots use has this slot as an overlay, with no block in it yet.
    Overlaid { vslot: VSlot, slot: Slot },
    /// A block is being written to the overlay of its piece. It is there if what is there has this fingerprint…
    Redirected { block: VBlock, fingerprint: Fingerprint },
    /// …and from here on without doubt: its data are durable.
    Confirmed { block: VBlock },
    /// An overlay has all blocks, durably, and is a slot like any other.
    Merged { vslot: VSlot, born: Version },
}

/// Longest encoded record, in bytes.
pub(crate) const MAX_RECORD: usize = 64;

/// Appends a record to `records`.
pub(crate) fn encode(index: ReplicaIndex, change: &Change, records: &mut Vec<u8>) {
    let kind = match change {
        Change::Create { .. } => 1,
        Change::Delete => 2,
        Change::Resize { .. } => 3,
        Change::Seal { .. } => 4,
        Change::SealEra { .. } => 5,
        Change::InUse { .. } => 6,
        Change::Clean => 7,
        Change::Failed { .. } => 8,
        Change::Tag { .. } => 9,
        Change::Map { .. } => 10,
        Change::Unmap { .. } => 11,
        Change::Leased { .. } => 12,
        Change::Snapshot { .. } => 13,
        Change::DropSnapshot { .. } => 14,
        Change::Copied { .. } => 15,
        Change::Retired => 16,
        Change::Overlaid { .. } => 17,
        Change::Redirected { .. } => 18,
        Change::Confirmed { .. } => 19,
        Change::Merged { .. } => 20,
    };
    let mut out = Writer(records);
    out.u8(kind);
    out.u32(index.0);
    match change {
        Change::Create { volume, replica, incarnation, size } => {
            out.id(volume.as_bytes());
            out.id(replica.as_bytes());
            out.id(incarnation.as_bytes());
            out.u64(*size);
        }
        Change::Delete | Change::Clean | Change::Retired => {}
        Change::Resize { size } => out.u64(*size),
        Change::Seal { epoch, instance } => {
            out.u64(epoch.0);
            out.id(instance.as_bytes());
        }
        Change::Leased { process } => out.process(process),
        Change::SealEra { tag } => out.tag(*tag),
        Change::InUse { boot } => out.id(boot.as_bytes()),
        Change::Failed { errno } => out.u32(errno.cast_unsigned()),
        Change::Tag { tag, first, count } => {
            out.tag(*tag);
            out.u32(first.0);
            out.u32(*count);
        }
        Change::Snapshot { snapshot, size } => {
            out.id(snapshot.as_bytes());
            out.u64(*size);
        }
        Change::DropSnapshot { snapshot } => out.id(snapshot.as_bytes()),
        Change::Map { vslot, slot }
        | Change::Copied { vslot, slot }
        | Change::Overlaid { vslot, slot } => {
            out.u32(vslot.0);
            out.u32(slot.0);
        }
        Change::Redirected { block, fingerprint } => {
            out.block(*block);
            out.fingerprint(*fingerprint);
        }
        Change::Confirmed { block } => out.block(*block),
        Change::Merged { vslot, born } => {
            out.u32(vslot.0);
            out.u32(born.0);
        }
        Change::Unmap { first, count } => {
            out.u32(first.0);
            out.u32(*count);
        }
    }
}

/// Takes the next record off a log block's payload; `None` if the bytes are not one.
pub(crate) fn decode(records: &mut &[u8]) -> Option<(ReplicaIndex, Change)> {
    let mut from = Reader(records);
    let kind = from.u8()?;
    let index = ReplicaIndex(from.u32()?);
    let change = match kind {
        1 => Change::Create {
            volume: VolumeId::from_bytes(from.id()?),
            replica: ReplicaId::from_bytes(from.id()?),
            incarnation: Incarnation::from_bytes(from.id()?),
            size: from.u64()?,
        },
        2 => Change::Delete,
        3 => Change::Resize { size: from.u64()? },
        4 => Change::Seal {
            epoch: Epoch(from.u64()?),
            instance: EngineInstance::from_bytes(from.id()?),
        },
        5 => Change::SealEra { tag: from.tag()? },
        6 => Change::InUse { boot: BootId::from_bytes(from.id()?) },
        7 => Change::Clean,
        8 => Change::Failed { errno: from.u32()?.cast_signed() },
        9 => Change::Tag { tag: from.tag()?, first: Region(from.u32()?), count: from.u32()? },
        10 => Change::Map { vslot: VSlot(from.u32()?), slot: Slot(from.u32()?) },
        11 => Change::Unmap { first: VSlot(from.u32()?), count: from.u32()? },
        12 => Change::Leased { process: from.process()? },
        13 => Change::Snapshot { snapshot: SnapshotId::from_bytes(from.id()?), size: from.u64()? },
        14 => Change::DropSnapshot { snapshot: SnapshotId::from_bytes(from.id()?) },
        15 => Change::Copied { vslot: VSlot(from.u32()?), slot: Slot(from.u32()?) },
        16 => Change::Retired,
        17 => Change::Overlaid { vslot: VSlot(from.u32()?), slot: Slot(from.u32()?) },
        18 => Change::Redirected { block: from.block()?, fingerprint: from.fingerprint()? },
        19 => Change::Confirmed { block: from.block()? },
        20 => Change::Merged { vslot: VSlot(from.u32()?), born: Version(from.u32()?) },
        _ => return None,
    };
    *records = from.0;
    Some((index, change))
}
