//! Frames: a fixed header of 64 bytes, little-endian, then a payload.
//!
//! ```text
//!  0 magic u32 | 4 oldest version u8 | 5 newest version u8 | 6 kind u8 | 7 small u8 | 8 seq u64 | 16 a u64 | 24 b u64
//! 32 era u32 | 36 payload length u32 | 40 payload CRC32C u32 | 44 bytes before u32 | 48 bytes after u32
//! 52 credit u32 | 56 flags u8 | 57 zero [3] | 60 header CRC32C u32
//! ```
//!
//! A payload may be sent in consecutive *fragments*. Each repeats the header, and says how many
//! bytes of the payload come before and after it. Whole frames may be sent between them, and so may
//! the fragments of one other frame if exactly one of the two is background work. The credit and the
//! flags are the [`Signals`].
//!
//! The meaning of `small`, `a`, `b` and `era` depends on the kind (see [`encode`]).
//!
//! For the payload of a write or a read, the CRC is end to end: the engine or the store computes
//! it, the codec passes it through, and the final receiver verifies it (R15). The decoder verifies
//! the CRC of every other payload.

use crate::message::{DiskCache, Hello, Reply, Request, WireError};
use core::ops::Range;
use types::{Buf, BufMut, NodeId, SnapshotId, crc32c};

/// Length of the header in bytes.
pub const HEADER: usize = 64;

/// Longest payload of any frame in bytes.
pub const MAX_PAYLOAD: usize = types::MAX_IO as usize;

/// Payload of a Hello: eight ids, an epoch and a node.
pub(crate) const HELLO_LEN: usize = 8 * 16 + 2 * 8;
/// Payload of a probe: padding that exceeds a jumbo frame.
pub(crate) const PROBE_LEN: usize = 10 << 10;
/// Payload of a request about one snapshot: its id.
pub(crate) const SNAPSHOT_LEN: usize = 16;
/// Bytes of each snapshot in a list: id and size.
pub(crate) const HELD_LEN: usize = 24;
/// Bytes of one entry of [`Reply::Hashes`].
pub(crate) const HASH_LEN: usize = 16;
/// Bytes of one entry of [`Reply::Dirty`]: region index and chunk mask.
pub(crate) const DIRTY_LEN: usize = 12;
/// Most regions in one [`Reply::Dirty`].
pub const MAX_DIRTY: usize = MAX_PAYLOAD / DIRTY_LEN;

/// Longest error text in bytes.
const MAX_REASON: usize = 512;

pub(crate) const MAGIC: u32 = u32::from_le_bytes(*b"HFdp");

/// Frame kinds on the wire; numbers are never reused.
pub(crate) mod kind {
    pub const HELLO: u8 = 1;
    pub const SEAL: u8 = 2;
    pub const WRITE: u8 = 3;
    pub const READ: u8 = 4;
    pub const FLUSH: u8 = 5;
    pub const DISCARD: u8 = 6;
    pub const WRITE_ZEROES: u8 = 7;
    pub const PING: u8 = 8;
    pub const CLOSE_ERA: u8 = 9;
    pub const INTENTS: u8 = 10;
    pub const HASH: u8 = 11;
    pub const CLOSE: u8 = 12;
    pub const SNAPSHOT: u8 = 13;
    pub const SNAPSHOTS: u8 = 14;
    pub const READ_SNAPSHOT: u8 = 15;
    pub const HASH_SNAPSHOT: u8 = 16;
    pub const ALLOCATED: u8 = 17;
    pub const MARK_INTENT: u8 = 18;
    pub const SYNC_POINT: u8 = 19;
    pub const DIRTY: u8 = 20;
    pub const MARK_ISR: u8 = 21;
    pub const ORDERED_FLUSH: u8 = 22;
    pub const CHANGED: u8 = 23;
    pub const REVERT: u8 = 24;
    pub const CHECK: u8 = 25;
    pub const REPAIR: u8 = 26;
    pub const MARK_LOST: u8 = 27;
    pub const UNVERIFIED: u8 = 28;
    pub const REPAIR_CHECKSUM: u8 = 29;
    pub const DIFFERENCES: u8 = 30;
    pub const PREPARE_SNAPSHOT: u8 = 31;
    pub const OPENING_MARK: u8 = 32;
    pub const ANNOUNCE_TRANSFER: u8 = 33;
    pub const SEALED: u8 = 64;
    pub const DONE: u8 = 65;
    pub const DATA: u8 = 66;
    pub const REGIONS: u8 = 67;
    pub const HASHES: u8 = 68;
    pub const FAILED: u8 = 69;
    pub const HELD: u8 = 70;
    pub const DIRTY_BITMAP: u8 = 71;
    pub const PONG: u8 = 72;
    pub const BLOCKS: u8 = 73;
    pub const MARK: u8 = 74;
    /// Acknowledges `a` markers. It is consumed by the decoder.
    pub const ACK: u8 = 127;
    pub const PROBE: u8 = 128;
}

/// Codes of [`WireError`] on the wire; numbers are never reused.
pub(crate) mod code {
    pub const FENCED: u8 = 1;
    pub const REPLICA_FAILED: u8 = 2;
    pub const DISK: u8 = 3;
    pub const NO_SPACE: u8 = 4;
    pub const CHECKSUM: u8 = 5;
    pub const INVALID: u8 = 6;
    pub const REFUSED: u8 = 7;
    pub const NO_SNAPSHOT: u8 = 8;
}

/// One message of a connection, in either direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// First frame of an engine.
    Hello(Hello),
    /// Checks the path to a data port, in place of a [`Hello`], and names its sender. The receiver
    /// answers with a probe of its own and closes the connection.
    Probe(NodeId),
    /// From the engine.
    Request {
        /// Unique in the session; at least 1.
        seq: u64,
        request: Request,
    },
    /// From the replica.
    Reply {
        /// The request's number; 0 if it answers the [`Hello`].
        seq: u64,
        reply: Reply,
    },
}

/// An encoded frame. The payload is shared with the message, not copied.
#[derive(Clone, Debug)]
pub struct Encoded {
    pub header: [u8; HEADER],
    pub payload: Option<Buf>,
}

impl Encoded {
    /// The fragment with the bytes `range` of this whole frame's payload, which may be all of them.
    ///
    /// # Panics
    /// If `range` is out of bounds.
    #[must_use]
    pub fn fragment(self, range: Range<usize>, signals: Signals) -> Self {
        let Self { mut header, payload } = self;
        let after = payload.as_ref().map_or(0, Buf::len) - range.end;
        header[44..48].copy_from_slice(&(range.start as u32).to_le_bytes());
        header[48..52].copy_from_slice(&(after as u32).to_le_bytes());
        header[52..56].copy_from_slice(&signals.credit.to_le_bytes());
        header[56] = u8::from(signals.marker)
            | u8::from(signals.background) << 1
            | u8::from(signals.interactive) << 2;
        let crc = crc32c(&header[..60]);
        header[60..].copy_from_slice(&crc.to_le_bytes());
        Self { header, payload: payload.map(|payload| payload.slice(range)) }
    }
}

/// What a header says for flow control.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signals {
    /// The receiver must send an [`acknowledgement`] as soon as this fragment has arrived.
    pub marker: bool,
    /// The frame belongs to a resync or scrub.
    pub background: bool,
    /// The sending node serves small I/O that an application waits for.
    pub interactive: bool,
    /// The bytes of unanswered requests that the sending node accepts from the receiving node, over
    /// all connections. 0 leaves the credit as it is.
    pub credit: u32,
}

impl Signals {
    pub(crate) fn new(credit: u32, flags: u8) -> Self {
        Self {
            marker: flags & 1 != 0,
            background: flags & 2 != 0,
            interactive: flags & 4 != 0,
            credit,
        }
    }
}

/// Acknowledges the oldest `markers` unacknowledged markers of a connection.
#[must_use]
pub fn acknowledgement(markers: u64, signals: Signals) -> Encoded {
    let header = Fields { kind: kind::ACK, a: markers, ..Fields::default() }.to_bytes();
    Encoded { header, payload: None }.fragment(0..0, signals)
}

/// The raw fields of a header. Their meaning depends on the kind.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Fields {
    pub kind: u8,
    pub small: u8,
    pub seq: u64,
    pub a: u64,
    pub b: u64,
    pub era: u32,
    pub payload_len: u32,
    pub payload_crc: u32,
}

impl Fields {
    fn to_bytes(self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[4..6].copy_from_slice(&[*crate::VERSIONS.start(), *crate::VERSIONS.end()]);
        bytes[6] = self.kind;
        bytes[7] = self.small;
        bytes[8..16].copy_from_slice(&self.seq.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.a.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.b.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.era.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.payload_len.to_le_bytes());
        bytes[40..44].copy_from_slice(&self.payload_crc.to_le_bytes());
        let crc = crc32c(&bytes[..60]);
        bytes[60..64].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
}

/// Encodes a frame. Error texts are truncated to 512 bytes. The caller must respect all other
/// limits documented on `Request` and `Reply`; the receiver enforces them.
#[must_use]
pub fn encode(frame: &Frame) -> Encoded {
    let (mut fields, payload) = match frame {
        Frame::Hello(hello) => encode_hello(hello),
        Frame::Probe(node) => (
            Fields { kind: kind::PROBE, a: node.0, ..Fields::default() },
            Some(Buf::zeroed(PROBE_LEN)),
        ),
        Frame::Request { seq, request } => {
            let (fields, payload) = encode_request(request);
            (Fields { seq: *seq, ..fields }, payload)
        }
        Frame::Reply { seq, reply } => {
            let (fields, payload) = encode_reply(reply);
            (Fields { seq: *seq, ..fields }, payload)
        }
    };
    if let Some(payload) = &payload {
        // An oversized payload is not an error here, because the receiver refuses it.
        fields.payload_len = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        if fields.kind != kind::WRITE && fields.kind != kind::DATA {
            fields.payload_crc = crc32c(payload.as_slice());
        }
    }
    Encoded { header: fields.to_bytes(), payload }
}

fn encode_hello(hello: &Hello) -> (Fields, Option<Buf>) {
    let mut payload = BufMut::with_len(HELLO_LEN);
    let ids = [
        hello.cluster.as_bytes(),
        hello.volume.as_bytes(),
        hello.replica.as_bytes(),
        hello.incarnation.as_bytes(),
        hello.instance.as_bytes(),
        hello.process.boot.as_bytes(),
        hello.process.run.as_bytes(),
        hello.pool.as_bytes(),
    ];
    for (chunk, id) in payload.as_mut_slice().chunks_exact_mut(16).zip(ids) {
        chunk.copy_from_slice(id);
    }
    payload.as_mut_slice()[128..136].copy_from_slice(&hello.sealed.0.to_le_bytes());
    payload.as_mut_slice()[136..].copy_from_slice(&hello.to.0.to_le_bytes());
    let fields = Fields {
        kind: kind::HELLO,
        small: hello.role as u8,
        a: hello.epoch.0,
        b: hello.process.node.0,
        ..Fields::default()
    };
    (fields, Some(payload.freeze()))
}

fn encode_request(request: &Request) -> (Fields, Option<Buf>) {
    let none = Fields::default();
    match request {
        Request::Seal => (Fields { kind: kind::SEAL, ..none }, None),
        Request::Write { offset, data, crc, era, durability } => {
            let small = *durability as u8;
            let fields = Fields { kind: kind::WRITE, small, a: *offset, era: era.0, ..none };
            (Fields { payload_crc: crc.whole(), ..fields }, Some(data.clone()))
        }
        Request::Read { offset, len } => {
            (Fields { kind: kind::READ, a: *offset, b: u64::from(*len), ..none }, None)
        }
        Request::Flush => (Fields { kind: kind::FLUSH, ..none }, None),
        Request::OrderedFlush => (Fields { kind: kind::ORDERED_FLUSH, ..none }, None),
        Request::Discard { offset, len, era } => {
            (Fields { kind: kind::DISCARD, a: *offset, b: *len, era: era.0, ..none }, None)
        }
        Request::WriteZeroes { offset, len, era } => {
            (Fields { kind: kind::WRITE_ZEROES, a: *offset, b: *len, era: era.0, ..none }, None)
        }
        Request::MarkIntent { offset, len, era } => {
            (Fields { kind: kind::MARK_INTENT, a: *offset, b: *len, era: era.0, ..none }, None)
        }
        Request::MarkIsr(mark) => {
            (Fields { kind: kind::MARK_ISR, ..none }, Some(Buf::copy_of(&mark.to_bytes())))
        }
        Request::OpeningMark => (Fields { kind: kind::OPENING_MARK, ..none }, None),
        Request::AnnounceTransfer { snapshot, target } => (
            Fields { kind: kind::ANNOUNCE_TRANSFER, ..none },
            Some(Buf::copy_of([*snapshot.as_bytes(), *target.as_bytes()].as_flattened())),
        ),
        Request::PrepareSnapshot => (Fields { kind: kind::PREPARE_SNAPSHOT, ..none }, None),
        Request::Ping { lease } => {
            // Release 0.4.0 sends 0.
            let shortened_by = types::LEASE.saturating_sub(*lease).as_millis() as u64;
            (Fields { kind: kind::PING, a: shortened_by, ..none }, None)
        }
        Request::CloseEra { era } => (Fields { kind: kind::CLOSE_ERA, era: era.0, ..none }, None),
        Request::Intents { above, first } => (
            Fields {
                kind: kind::INTENTS,
                a: above.epoch.0,
                b: u64::from(*first),
                era: above.era.0,
                ..none
            },
            None,
        ),
        Request::SyncPoint { number } => {
            (Fields { kind: kind::SYNC_POINT, era: *number, ..none }, None)
        }
        Request::Dirty { first } => {
            (Fields { kind: kind::DIRTY, b: u64::from(*first), ..none }, None)
        }
        Request::Hash { offset, len } => {
            (Fields { kind: kind::HASH, a: *offset, b: *len, ..none }, None)
        }
        Request::Close { clean } => {
            (Fields { kind: kind::CLOSE, small: u8::from(*clean), ..none }, None)
        }
        Request::Snapshot { snapshot, size } => (
            Fields { kind: kind::SNAPSHOT, a: *size, ..none },
            Some(Buf::copy_of(snapshot.as_bytes())),
        ),
        Request::Revert { snapshot, era } => (
            Fields { kind: kind::REVERT, era: era.0, ..none },
            Some(Buf::copy_of(snapshot.as_bytes())),
        ),
        Request::Snapshots => (Fields { kind: kind::SNAPSHOTS, ..none }, None),
        Request::ReadSnapshot { snapshot, offset, len } => (
            Fields { kind: kind::READ_SNAPSHOT, a: *offset, b: u64::from(*len), ..none },
            Some(Buf::copy_of(snapshot.as_bytes())),
        ),
        Request::HashSnapshot { snapshot, offset, len } => (
            Fields { kind: kind::HASH_SNAPSHOT, a: *offset, b: *len, ..none },
            Some(Buf::copy_of(snapshot.as_bytes())),
        ),
        Request::Changed { base, snapshot, first } => (
            Fields { kind: kind::CHANGED, b: u64::from(*first), ..none },
            Some(Buf::copy_of([*snapshot.as_bytes(), *base.as_bytes()].as_flattened())),
        ),
        Request::Differences { snapshot, base, first } => {
            let (small, ids) = optional_ids(*snapshot, *base);
            (Fields { kind: kind::DIFFERENCES, small, b: u64::from(*first), ..none }, Some(ids))
        }
        Request::Check { snapshot, base, offset, len, trust } => {
            let (present, ids) = optional_ids(*snapshot, *base);
            let small = present | u8::from(*trust) << 2;
            (Fields { kind: kind::CHECK, small, a: *offset, b: u64::from(*len), ..none }, Some(ids))
        }
        Request::Repair { snapshot, offset, data } => {
            // The data come first, so that they stay aligned.
            let payload = [data.as_slice(), snapshot.unwrap_or_default().as_bytes()].concat();
            let small = u8::from(snapshot.is_some());
            (Fields { kind: kind::REPAIR, small, a: *offset, ..none }, Some(Buf::copy_of(&payload)))
        }
        Request::RepairChecksum { snapshot, offset, crc } => {
            let small = u8::from(snapshot.is_some());
            let fields = Fields {
                kind: kind::REPAIR_CHECKSUM,
                small,
                a: *offset,
                b: u64::from(*crc),
                ..none
            };
            (fields, Some(Buf::copy_of(snapshot.unwrap_or_default().as_bytes())))
        }
        Request::MarkLost { offset, era } => {
            (Fields { kind: kind::MARK_LOST, a: *offset, era: era.0, ..none }, None)
        }
        Request::Unverified { first } => {
            (Fields { kind: kind::UNVERIFIED, b: u64::from(*first), ..none }, None)
        }
        Request::Allocated { snapshot, first, count } => (
            Fields { kind: kind::ALLOCATED, a: u64::from(*count), b: u64::from(*first), ..none },
            snapshot.map(|snapshot| Buf::copy_of(snapshot.as_bytes())),
        ),
    }
}

/// Returns one bit for each id that is present, and a payload with both.
fn optional_ids(snapshot: Option<SnapshotId>, base: Option<SnapshotId>) -> (u8, Buf) {
    let present = u8::from(snapshot.is_some()) | u8::from(base.is_some()) << 1;
    let ids = [snapshot, base].map(|id| *id.unwrap_or_default().as_bytes());
    (present, Buf::copy_of(ids.as_flattened()))
}

fn encode_reply(reply: &Reply) -> (Fields, Option<Buf>) {
    let none = Fields::default();
    match reply {
        Reply::Sealed(info) => {
            let mut payload = BufMut::zeroed(32);
            let bytes = payload.as_mut_slice();
            bytes[0..8].copy_from_slice(&info.last_closed.epoch.0.to_le_bytes());
            bytes[8..12].copy_from_slice(&info.last_closed.era.0.to_le_bytes());
            bytes[16..32].copy_from_slice(info.boot.as_bytes());
            // Without bit 3, an engine of 0.4.0 would not check or repair the replica.
            let small = u8::from(info.same_boot)
                | u8::from(info.clean) << 1
                | u8::from(info.write_back) << 2
                | 1 << 3
                | u8::from(info.unverified) << 4
                | u8::from(info.opening_mark) << 5;
            let fields =
                Fields { kind: kind::SEALED, small, a: info.epoch.0, b: info.size, ..none };
            (fields, Some(payload.freeze()))
        }
        Reply::Done => (Fields { kind: kind::DONE, ..none }, None),
        Reply::Pong { stalled_ms, available, suspect, cache } => {
            let small = u8::from(suspect.is_some())
                | u8::from(*cache != DiskCache::Unknown) << 1
                | u8::from(*cache == DiskCache::WriteThrough) << 2;
            let era = suspect.unwrap_or_default();
            (Fields { kind: kind::PONG, small, a: *stalled_ms, b: *available, era, ..none }, None)
        }
        Reply::Data { data, crc } => {
            (Fields { kind: kind::DATA, payload_crc: *crc, ..none }, Some(data.clone()))
        }
        Reply::Regions { regions, next } => {
            (Fields { kind: kind::REGIONS, a: next_region(*next), ..none }, Some(words(regions)))
        }
        Reply::Dirty { since, regions, next } => {
            let mut payload = BufMut::with_len(regions.len() * DIRTY_LEN);
            let chunks = payload.as_mut_slice().chunks_exact_mut(DIRTY_LEN);
            for (chunk, (region, chunks)) in chunks.zip(regions) {
                chunk[..4].copy_from_slice(&region.to_le_bytes());
                chunk[4..].copy_from_slice(&chunks.to_le_bytes());
            }
            let mut fields = Fields { kind: kind::DIRTY_BITMAP, a: next_region(*next), ..none };
            if let Some(point) = since {
                fields.small = 1;
                fields.b = point.epoch.0;
                fields.era = point.number;
            }
            (fields, Some(payload.freeze()))
        }
        Reply::Hashes(hashes) => {
            let mut payload = BufMut::with_len(hashes.len() * HASH_LEN);
            for (chunk, hash) in payload.as_mut_slice().chunks_exact_mut(HASH_LEN).zip(hashes) {
                chunk.copy_from_slice(&hash.to_le_bytes());
            }
            (Fields { kind: kind::HASHES, ..none }, Some(payload.freeze()))
        }
        Reply::Blocks(blocks) => {
            (Fields { kind: kind::BLOCKS, ..none }, Some(crate::blocks::encode(blocks)))
        }
        Reply::Snapshots(held) => {
            let mut payload = BufMut::with_len(held.len() * HELD_LEN);
            for (chunk, held) in payload.as_mut_slice().chunks_exact_mut(HELD_LEN).zip(held) {
                chunk[..16].copy_from_slice(held.snapshot.as_bytes());
                chunk[16..].copy_from_slice(&held.size.to_le_bytes());
            }
            (Fields { kind: kind::HELD, ..none }, Some(payload.freeze()))
        }
        Reply::Mark(mark) => {
            (Fields { kind: kind::MARK, ..none }, Some(Buf::copy_of(&mark.to_bytes())))
        }
        Reply::Failed(error) => encode_error(error),
    }
}

fn encode_error(error: &WireError) -> (Fields, Option<Buf>) {
    let (small, a, reason) = match error {
        WireError::Fenced { sealed } => (code::FENCED, sealed.0, ""),
        WireError::ReplicaFailed { reason } => (code::REPLICA_FAILED, 0, reason.as_str()),
        WireError::Disk { errno } => (code::DISK, u64::from(errno.unsigned_abs()), ""),
        WireError::NoSpace => (code::NO_SPACE, 0, ""),
        WireError::NoSnapshot => (code::NO_SNAPSHOT, 0, ""),
        WireError::Checksum { offset } => (code::CHECKSUM, *offset, ""),
        WireError::Invalid { reason } => (code::INVALID, 0, reason.as_str()),
        WireError::Refused { reason } => (code::REFUSED, 0, reason.as_str()),
    };
    let mut end = reason.len().min(MAX_REASON);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    let payload = (end > 0).then(|| Buf::copy_of(&reason.as_bytes()[..end]));
    (Fields { kind: kind::FAILED, small, a, ..Fields::default() }, payload)
}

/// Encodes `None` as `u64::MAX`, which cannot be a 32-bit region index.
fn next_region(next: Option<u32>) -> u64 {
    next.map_or(u64::MAX, u64::from)
}

fn words(values: &[u32]) -> Buf {
    let mut payload = BufMut::with_len(values.len() * 4);
    for (chunk, value) in payload.as_mut_slice().chunks_exact_mut(4).zip(values) {
        chunk.copy_from_slice(&value.to_le_bytes());
    }
    payload.freeze()
}
