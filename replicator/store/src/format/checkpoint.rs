//! The checkpoint: the pool's entire persistent state at the start of a metadata area's log.
//!
//! ```text
//! header block: magic, CRCs, generation, first LSN of the log that follows, lengths
//! body: image   for each replica: attributes, snapshots, the five `Table`s, unconfirmed blocks
//!       records the log records since the image, appended by later checkpoints
//! ```
//!
//! The body is a stream of entries, so neither writing nor reading needs all of it in memory. An
//! entry is a log record, or starts like one with a kind of 128 or more. Zero bytes are padding.
//!
//! The blocks are written in any order, and are synced before a superblock points to them. A
//! damaged checkpoint under a valid superblock therefore always means corruption, never an
//! interrupted write.

use std::ops::Range;

use bytemuck::{Pod, Zeroable};
use smallvec::smallvec;
use types::{
    BLOCK, BootId, Buf, BufMut, EngineInstance, Epoch, Era, EraStamp, Incarnation, IsrMark,
    Process, ReplicaId, SnapshotId, VolumeId, crc32c_append,
};

use super::block::{block_is_intact, checksum_block};
use super::fields::{Reader, Writer};
use super::layout::{
    Generation, Layout, LogicalBlock, LogicalExtent, Lsn, PhysicalExtent, Region, ReplicaIndex,
    Version,
};
use super::record::{self, Change};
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
    image_len: u64,
}

const _: () = assert!(size_of::<Header>() == 48);
const MAGIC: [u8; 8] = *b"HFCHECKP";
pub(crate) const CRC_AT: usize = 8;
/// The kinds of entries that are neither records nor rows of a [`Table`].
const HEAD_VERSION: u8 = 128;
const SNAPSHOT: u8 = 129;
/// Maximum number of rows in an entry.
const ROWS: usize = u8::MAX as usize;
/// An upper bound of the bytes of an entry.
const MAX_ENTRY: usize = 16 << 10;

/// The large parts of a replica's state. Each is stored as rows of numbers, ordered by the first.
///
/// An entry has a count and that many rows. A number is stored as the varint of its XOR with the
/// number above it, which takes 3 to 6 bytes for a typical extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Table {
    /// Region, epoch, era.
    Intents = 130,
    /// Logical extent, birth version, four words of the bitmap.
    Redirects,
    /// As for `Redirects`.
    Sparse,
    /// Logical extent, physical extent, birth version.
    Head,
    /// Logical extent, physical extent, birth version, first version that does not use it.
    Retained,
}

impl Table {
    /// In the order in which they must be stored.
    pub(crate) const ALL: [Self; 5] =
        [Self::Intents, Self::Redirects, Self::Sparse, Self::Head, Self::Retained];
}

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

/// Describes the body of a checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Body {
    /// Bytes, a multiple of 4096.
    pub(crate) len: u64,
    /// The bytes at its start that are the image.
    pub(crate) image_len: u64,
    crc: u32,
}

/// Builds a body. Entries are added at one end, and whole blocks are taken from the other.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    taken: Body,
    buffer: Vec<u8>,
}

impl Encoder {
    /// Continues `body` with encoded log records.
    pub(crate) fn appending(body: Body, records: Vec<u8>) -> Self {
        Self { taken: body, buffer: records }
    }

    /// The bytes that have not been taken.
    pub(crate) fn buffered(&self) -> u64 {
        self.buffer.len() as u64
    }

    /// What has been taken so far.
    pub(crate) fn body(&self) -> Body {
        self.taken
    }

    /// Takes `most` bytes, a multiple of 4096, or else all that are left and their padding.
    pub(crate) fn take(&mut self, most: u64) -> Buf {
        let len = self.buffer.len().min(most as usize);
        let mut blocks = BufMut::zeroed(len.next_multiple_of(BLOCK as usize));
        blocks.as_mut_slice()[..len].copy_from_slice(self.buffer.drain(..len).as_slice());
        self.taken.len += blocks.len() as u64;
        self.taken.crc = crc32c_append(self.taken.crc, blocks.as_slice());
        blocks.freeze()
    }

    /// Notes that the image is complete.
    pub(crate) fn end_image(&mut self) {
        self.taken.image_len = self.taken.len + self.buffered();
    }

    fn entry(&mut self, kind: u8, index: ReplicaIndex) -> Writer<'_> {
        let mut out = Writer(&mut self.buffer);
        out.u8(kind);
        out.u32(index.0);
        out
    }

    /// Starts a replica whose head has version `now`. Its `snapshots` come oldest first.
    pub(crate) fn replica(
        &mut self,
        index: ReplicaIndex,
        attrs: &Attributes,
        now: Version,
        snapshots: &[Snapshot],
    ) {
        let Attributes { volume, replica, incarnation, size, instance, .. } = *attrs;
        let changes = [
            Some(Change::Create { volume, replica, incarnation, size }),
            // Before the seal, whose instance it would reset.
            attrs.snapshots_only.then_some(Change::SnapshotsOnly),
            Some(Change::Seal { epoch: attrs.sealed, instance }),
            attrs.leased.map(|process| Change::Leased { process }),
            Some(Change::CloseEra { stamp: attrs.last_closed }),
            Some(Change::Isr { mark: attrs.isr }),
            attrs.in_use.map(|boot| Change::InUse { boot }),
        ];
        changes.iter().flatten().for_each(|change| record::encode(index, change, &mut self.buffer));
        self.entry(HEAD_VERSION, index).u32(now.0);
        for found in snapshots {
            let mut out = self.entry(SNAPSHOT, index);
            out.id(found.snapshot.as_bytes());
            out.u32(found.version.0);
            out.u64(found.size);
        }
    }

    /// Ends a replica with its redirected blocks whose data may not be durable.
    pub(crate) fn unconfirmed(
        &mut self,
        index: ReplicaIndex,
        blocks: impl Iterator<Item = (LogicalBlock, Fingerprint)>,
    ) {
        for (first, fingerprint) in blocks {
            let change = Change::Redirected { first, fingerprints: smallvec![fingerprint] };
            record::encode(index, &change, &mut self.buffer);
        }
    }
}

/// The tables. Each method adds about [`ROWS`] of the rows, and returns the region or logical extent
/// at which to continue if there are more.
impl Encoder {
    pub(crate) fn intents(
        &mut self,
        index: ReplicaIndex,
        rows: impl Iterator<Item = (Region, EraStamp)>,
    ) -> Option<u32> {
        let rows = rows.map(|(region, stamp)| [region.0.into(), stamp.epoch.0, stamp.era.0.into()]);
        self.rows(Table::Intents, index, rows)
    }

    pub(crate) fn bitmaps<'a>(
        &mut self,
        table: Table,
        index: ReplicaIndex,
        rows: impl Iterator<Item = (LogicalExtent, Version, &'a Bitmap)>,
    ) -> Option<u32> {
        let rows = rows.map(|(logical, born, &Bitmap([a, b, c, d]))| {
            [logical.0.into(), born.0.into(), a, b, c, d]
        });
        self.rows(table, index, rows)
    }

    pub(crate) fn head(
        &mut self,
        index: ReplicaIndex,
        rows: impl Iterator<Item = Mapping>,
    ) -> Option<u32> {
        let rows =
            rows.map(|(logical, physical, born)| [logical.0, physical.0, born.0].map(u64::from));
        self.rows(Table::Head, index, rows)
    }

    pub(crate) fn retained(
        &mut self,
        index: ReplicaIndex,
        rows: impl Iterator<Item = (LogicalExtent, Version, Retained)>,
    ) -> Option<u32> {
        let rows = rows.map(|(logical, born, it)| {
            [logical.0, it.physical.0, born.0, it.died.0].map(u64::from)
        });
        self.rows(Table::Retained, index, rows)
    }

    fn rows<const N: usize>(
        &mut self,
        table: Table,
        index: ReplicaIndex,
        rows: impl Iterator<Item = [u64; N]>,
    ) -> Option<u32> {
        let (mut count_at, mut above) = (0, [0; N]);
        for (done, row) in rows.enumerate() {
            if done >= ROWS && row[0] != above[0] {
                return Some(row[0] as u32);
            }
            if done.is_multiple_of(ROWS) {
                self.entry(table as u8, index).u8(0);
                (count_at, above) = (self.buffer.len() - 1, [0; N]);
            }
            self.buffer[count_at] += 1;
            row.iter()
                .zip(above)
                .for_each(|(number, above)| Writer(&mut self.buffer).varint(number ^ above));
            above = row;
        }
        None
    }
}

/// An extent of the head, with the version that created it.
pub(crate) type Mapping = (LogicalExtent, PhysicalExtent, Version);

/// One decoded entry of a body.
pub(crate) enum Entry {
    Change(Change),
    HeadVersion(Version),
    Snapshot(Snapshot),
    Intents(Vec<(Region, EraStamp)>),
    /// Marks some of the following extents as redirect extents, or as `sparse` ones.
    Bitmaps {
        sparse: bool,
        rows: Vec<(LogicalExtent, Version, Bitmap)>,
    },
    Head(Vec<Mapping>),
    /// Extents that the head no longer maps.
    Retained(Vec<(LogicalExtent, Version, Retained)>),
}

/// The content of a checkpoint's header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checkpoint {
    /// The first LSN of the log that follows this checkpoint.
    pub(crate) first_lsn: Lsn,
    pub(crate) body: Body,
}

impl Checkpoint {
    pub(crate) fn encode(&self, generation: Generation) -> Buf {
        let header = Header {
            magic: MAGIC,
            crc: 0,
            body_crc: self.body.crc,
            generation: generation.0,
            first_lsn: self.first_lsn.0,
            body_len: self.body.len,
            image_len: self.body.image_len,
        };
        let mut block = BufMut::zeroed(BLOCK as usize);
        block.as_mut_slice()[..size_of::<Header>()].copy_from_slice(bytemuck::bytes_of(&header));
        checksum_block(block.as_mut_slice(), CRC_AT);
        block.freeze()
    }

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
        let body = Body { len: header.body_len, image_len: header.image_len, crc: header.body_crc };
        if !(body.image_len..=layout.max_body()).contains(&body.len)
            || !body.len.is_multiple_of(BLOCK)
        {
            return Err(corrupt("the body does not fit in the checkpoint area"));
        }
        Ok(Self { first_lsn: Lsn(header.first_lsn), body })
    }

    /// Decodes the body and passes each entry to `take`. `read` returns the first part of a byte
    /// range of the body. The checksum is known only at the end, so after an error the caller must
    /// discard what it has taken.
    pub(crate) fn entries(
        &self,
        mut read: impl FnMut(Range<u64>) -> Result<BufMut, OpenError>,
        mut take: impl FnMut(ReplicaIndex, Entry) -> Result<(), &'static str>,
    ) -> Result<(), OpenError> {
        let (mut buffer, mut done, mut crc) = (Vec::new(), 0, 0);
        while done < self.body.len {
            let part = read(done..self.body.len)?;
            done += part.len() as u64;
            crc = crc32c_append(crc, part.as_slice());
            let last = done == self.body.len;
            if last && crc != self.body.crc {
                return Err(corrupt("the body is damaged"));
            }
            buffer.extend_from_slice(part.as_slice());
            let mut from = Reader(&buffer);
            while from.0.len() > if last { 0 } else { MAX_ENTRY } {
                if let [0, rest @ ..] = from.0 {
                    from.0 = rest;
                    continue;
                }
                let (index, entry) =
                    decode_entry(&mut from).ok_or_else(|| corrupt("an entry is malformed"))?;
                take(index, entry).map_err(corrupt)?;
            }
            let decoded = buffer.len() - from.0.len();
            buffer.drain(..decoded);
        }
        Ok(())
    }
}

fn corrupt(reason: &str) -> OpenError {
    OpenError::CheckpointCorrupt { reason: reason.to_owned() }
}

fn decode_entry(from: &mut Reader<'_>) -> Option<(ReplicaIndex, Entry)> {
    if *from.0.first()? < HEAD_VERSION {
        return record::decode(&mut from.0).map(|(index, change)| (index, Entry::Change(change)));
    }
    let (kind, index) = (from.u8()?, ReplicaIndex(from.u32()?));
    let entry = match kind {
        HEAD_VERSION => Entry::HeadVersion(Version(from.u32()?)),
        SNAPSHOT => Entry::Snapshot(Snapshot {
            snapshot: SnapshotId::from_bytes(from.id()?),
            version: Version(from.u32()?),
            size: from.u64()?,
        }),
        _ => decode_table(from, Table::ALL.into_iter().find(|table| *table as u8 == kind)?)?,
    };
    Some((index, entry))
}

fn decode_table(from: &mut Reader<'_>, table: Table) -> Option<Entry> {
    Some(match table {
        Table::Intents => Entry::Intents(decode_rows(from, |[region, epoch, era]| {
            (Region(region as u32), EraStamp { epoch: Epoch(epoch), era: Era(era as u32) })
        })?),
        Table::Redirects | Table::Sparse => Entry::Bitmaps {
            sparse: table == Table::Sparse,
            rows: decode_rows(from, |[logical, born, words @ ..]: [u64; 6]| {
                (LogicalExtent(logical as u32), Version(born as u32), Bitmap(words))
            })?,
        },
        Table::Head => Entry::Head(decode_rows(from, |[logical, physical, born]| {
            (LogicalExtent(logical as u32), PhysicalExtent(physical as u32), Version(born as u32))
        })?),
        Table::Retained => {
            Entry::Retained(decode_rows(from, |[logical, physical, born, died]| {
                let (died, physical) = (Version(died as u32), PhysicalExtent(physical as u32));
                (LogicalExtent(logical as u32), Version(born as u32), Retained { died, physical })
            })?)
        }
    })
}

fn decode_rows<const N: usize, T>(
    from: &mut Reader<'_>,
    convert: impl Fn([u64; N]) -> T,
) -> Option<Vec<T>> {
    let count = usize::from(from.u8()?);
    let (mut rows, mut row) = (Vec::with_capacity(count), [0; N]);
    for _ in 0..count {
        for number in &mut row {
            *number ^= from.varint()?;
        }
        rows.push(convert(row));
    }
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::geometry::{
        EXTENT_BYTES, REGION_BYTES, REPLICA_BYTES, SNAPSHOT_BYTES, UNCONFIRMED_BYTES,
    };

    const INDEX: ReplicaIndex = ReplicaIndex(0);

    fn bytes<T>(add: impl FnOnce(&mut Encoder) -> T) -> u64 {
        let mut encoder = Encoder::default();
        add(&mut encoder);
        encoder.buffered()
    }

    #[test]
    fn the_longest_entries_fit_in_the_space_reserved_for_them() {
        let (leased, in_use) = (Some(Process::default()), Some(BootId::default()));
        let attrs = Attributes { leased, in_use, snapshots_only: true, ..Attributes::default() };
        let snapshot = Snapshot { snapshot: SnapshotId::default(), version: Version(1), size: 0 };
        let replica =
            |snapshots: &[Snapshot]| bytes(|out| out.replica(INDEX, &attrs, Version(2), snapshots));
        let headers = Table::ALL.len() as u64 * bytes(|out| out.entry(0, INDEX).u8(0));
        assert!(replica(&[]) + headers <= REPLICA_BYTES);
        assert_eq!(replica(&[snapshot]) - replica(&[]), SNAPSHOT_BYTES);
        let block =
            (LogicalBlock { logical: LogicalExtent(0), within: 0 }, Fingerprint::of(&[], 0));
        assert_eq!(bytes(|out| out.unconfirmed(INDEX, [block].into_iter())), UNCONFIRMED_BYTES);

        /// An entry in which every bit of columns of these widths changes in every row.
        fn longest<const N: usize>(bits: [u32; N]) -> u64 {
            let rows = [bits.map(|bits| u64::MAX >> (64 - bits)), [0; N]];
            bytes(|out| out.rows(Table::Head, INDEX, rows.into_iter().cycle()))
        }
        let bitmaps = longest([32, 32, 64, 64, 64, 64]);
        assert!(longest([24, 64, 32]) <= ROWS as u64 * REGION_BYTES);
        assert!(bitmaps + longest([32; 4]) <= ROWS as u64 * EXTENT_BYTES);
        assert!(record::MAX_RECORD.max(bitmaps as usize) <= MAX_ENTRY);
    }
}
