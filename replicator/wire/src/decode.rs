//! Decodes received bytes into frames, with one staging buffer per connection and bounded memory.

use crate::VERSIONS;
use crate::frame::{
    DIRTY_LEN, Fields, Frame, HASH_LEN, HEADER, HELD_LEN, HELLO_LEN, MAGIC, MAX_PAYLOAD, PROBE_LEN,
    SNAPSHOT_LEN, Signals, code, kind,
};
use crate::message::{
    DiskCache, Durability, Hello, Reply, Request, Role, SealInfo, StoredSnapshot, SyncPoint,
    WireError,
};
use core::time::Duration;
use thiserror::Error;
use types::{
    BootId, Buf, BufMut, ClusterId, EngineInstance, Epoch, Era, EraStamp, Incarnation, IsrMark,
    NodeId, PoolId, Process, ReplicaId, SnapshotId, VolumeId, crc32c,
};

/// Size of the staging buffer in bytes. One receive can bring several small frames.
const STAGE: usize = 64 << 10;

/// If at least this many bytes of a payload are missing, they are received directly into the
/// payload buffer instead of the staging buffer.
const DIRECT: usize = 16 << 10;

/// The received bytes are not a valid frame. The caller must close the connection, because the rest
/// of the stream cannot be trusted.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The peer does not speak this protocol.
    #[error("not a Holdfast frame: magic {0:#010x}")]
    Magic(u32),
    /// The peers have no protocol version in common.
    #[error(
        "the peer supports protocol versions {oldest} to {newest}, but this node {} to {}; \
         see docs/tasks/install/upgrade.md",
        VERSIONS.start(), VERSIONS.end()
    )]
    Version { oldest: u8, newest: u8 },
    /// The header is damaged.
    #[error("header checksum mismatch")]
    HeaderChecksum,
    /// The payload of a control message is damaged.
    #[error("payload checksum mismatch in a frame of kind {kind}")]
    PayloadChecksum { kind: u8 },
    /// A field has an invalid value.
    #[error("frame kind {kind}: {field} is {value}, accepted: {accepted}")]
    Field { kind: u8, field: &'static str, value: u64, accepted: &'static str },
}

/// The destination of the next receive: `buf`, from `start` on.
#[derive(Debug)]
pub struct Receive {
    /// Must be returned with [`Decoder::received`].
    pub buf: BufMut,
    /// First byte to fill.
    pub start: usize,
}

/// The sum of the [`Signals`] and acknowledgements that a connection has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Feedback {
    /// Markers of the peer, which must be acknowledged.
    pub markers: u64,
    /// Markers that the peer has acknowledged.
    pub acknowledged: u64,
    /// The latest credit, in bytes.
    pub credit: Option<u32>,
    /// The latest [`Signals::interactive`].
    pub interactive: bool,
}

struct Partial {
    fields: Fields,
    payload: BufMut,
    filled: usize,
    /// Where the current fragment ends in `payload`.
    end: usize,
}

/// The frame that is being assembled.
struct Assembly {
    header: [u8; HEADER],
    version: u8,
    /// Header bytes received so far.
    filled: usize,
    partial: Option<Partial>,
    /// Frames that wait for their next fragment, indexed by [`Signals::background`].
    unfinished: [Option<Partial>; 2],
    /// The signals of the last header.
    signals: Signals,
    feedback: Feedback,
    /// Shared by all frames without a payload, to avoid an allocation.
    empty: Buf,
}

impl Default for Assembly {
    fn default() -> Self {
        Self {
            header: [0; HEADER],
            version: *VERSIONS.start(),
            filled: 0,
            partial: None,
            unfinished: [None, None],
            signals: Signals::default(),
            feedback: Feedback::default(),
            empty: Buf::zeroed(0),
        }
    }
}

/// Incremental decoder of one direction of a connection.
#[derive(Default)]
pub struct Decoder {
    stage: Option<BufMut>,
    start: usize,
    end: usize,
    assembly: Assembly,
    direct: bool,
}

impl Decoder {
    /// Lends out the buffer for the next receive. Only one receive may be outstanding.
    #[must_use]
    pub fn receive(&mut self) -> Receive {
        if let Some(partial) = &mut self.assembly.partial
            && self.start == self.end
            && partial.end - partial.filled >= DIRECT
        {
            self.direct = true;
            let mut buf = core::mem::replace(&mut partial.payload, BufMut::with_len(0));
            // The receive must not reach into the next header.
            buf.set_len(partial.end);
            return Receive { buf, start: partial.filled };
        }
        let mut stage = self.stage.take().unwrap_or_else(|| BufMut::with_len(STAGE));
        if self.start > 0 {
            stage.as_mut_slice().copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        Receive { buf: stage, start: self.end }
    }

    /// Takes the buffer back with `bytes` more bytes in it (0 if the receive failed).
    pub fn received(&mut self, buf: BufMut, bytes: usize) {
        if core::mem::take(&mut self.direct) {
            if let Some(partial) = &mut self.assembly.partial {
                partial.payload = buf;
                partial.payload.set_len(partial.fields.payload_len as usize);
                partial.filled += bytes;
            }
        } else {
            self.stage = Some(buf);
            self.end += bytes;
        }
    }

    /// Returns the next complete frame, if there is one.
    ///
    /// # Errors
    /// [`DecodeError`]: close the connection.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, DecodeError> {
        let staged = self.stage.as_ref().map(|stage| &stage.as_slice()[self.start..self.end]);
        let mut rest = staged.unwrap_or_default();
        let frame = self.assembly.take(&mut rest);
        self.start = self.end - rest.len();
        frame
    }

    /// Like [`Self::next_frame`], for bytes that were received into another buffer, for example by
    /// TLS. Advances `bytes` past one frame, or to its end if the frame is incomplete. No receive
    /// may be outstanding, and [`Self::next_frame`] must have consumed the previous one.
    ///
    /// # Errors
    /// [`DecodeError`]: close the connection.
    pub fn next_frame_of(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, DecodeError> {
        self.assembly.take(bytes)
    }

    /// The protocol version in which to send on this connection: the newest common one, or this
    /// build's oldest until the peer's first header has arrived. Negotiation thus takes no round trip.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.assembly.version
    }

    /// Whether the frame that was just returned belongs to a resync or scrub.
    #[must_use]
    pub fn is_background(&self) -> bool {
        self.assembly.signals.background
    }

    /// Takes what has arrived for flow control since the last call. A peer stops sending payloads
    /// if its markers are not acknowledged, possibly in the middle of a frame.
    pub fn take_feedback(&mut self) -> Feedback {
        let interactive = self.assembly.signals.interactive;
        Feedback { interactive, ..core::mem::take(&mut self.assembly.feedback) }
    }
}

impl Assembly {
    fn take(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, DecodeError> {
        loop {
            let Some(mut partial) = self.partial.take() else {
                if !fill(&mut self.header, &mut self.filled, bytes) {
                    return Ok(None);
                }
                self.filled = 0;
                match self.begin()? {
                    Some(frame) => return Ok(Some(frame)),
                    None => continue,
                }
            };
            if !fill(&mut partial.payload.as_mut_slice()[..partial.end], &mut partial.filled, bytes)
            {
                self.partial = Some(partial);
                return Ok(None);
            }
            self.feedback.markers += u64::from(self.signals.marker);
            if partial.end == partial.payload.len() {
                return decode(&partial.fields, partial.payload.freeze()).map(Some);
            }
            self.unfinished[usize::from(self.signals.background)] = Some(partial);
        }
    }

    /// Handles a complete header. Returns its frame if that has no payload.
    fn begin(&mut self) -> Result<Option<Frame>, DecodeError> {
        let (version, fields) = decode_header(&self.header)?;
        self.version = version;
        self.signals = Signals::new(u32_at(&self.header, 52), self.header[56]);
        if self.signals.credit > 0 {
            self.feedback.credit = Some(self.signals.credit);
        }
        if fields.kind == kind::ACK {
            self.feedback.acknowledged = self.feedback.acknowledged.saturating_add(fields.a);
            return Ok(None);
        }
        let len = fields.payload_len as usize;
        if len == 0 {
            self.feedback.markers += u64::from(self.signals.marker);
            return decode(&fields, self.empty.clone()).map(Some);
        }
        let start = u32_at(&self.header, 44) as usize;
        let after = u32_at(&self.header, 48);
        let end = len.saturating_sub(after as usize);
        if end <= start {
            return Err(refuse(
                &fields,
                "bytes after",
                after.into(),
                "a fragment that is not empty",
            ));
        }
        let unfinished = &mut self.unfinished[usize::from(self.signals.background)];
        // A whole frame may arrive between two fragments of another one, which keeps waiting.
        let is_fragment = end - start < len;
        let earlier = if is_fragment { unfinished.take() } else { None };
        let payload = match earlier {
            None if start == 0 => BufMut::with_len(len),
            Some(earlier) if earlier.fields == fields && earlier.filled == start => earlier.payload,
            _ => {
                let accepted = "the end of the same frame's previous fragment";
                return Err(refuse(&fields, "bytes before", start as u64, accepted));
            }
        };
        self.partial = Some(Partial { fields, payload, filled: start, end });
        Ok(None)
    }
}

/// Moves bytes from `from` to `to[filled..]` and advances both. Returns whether `to` is full.
fn fill(to: &mut [u8], filled: &mut usize, from: &mut &[u8]) -> bool {
    let (taken, rest) = from.split_at(from.len().min(to.len() - *filled));
    to[*filled..][..taken.len()].copy_from_slice(taken);
    *filled += taken.len();
    *from = rest;
    *filled == to.len()
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut word = [0; 4];
    word.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(word)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

fn id_at(bytes: &[u8], at: usize) -> [u8; 16] {
    let mut id = [0; 16];
    id.copy_from_slice(&bytes[at..at + 16]);
    id
}

/// Returns the newest common protocol version, and the fields.
fn decode_header(bytes: &[u8; HEADER]) -> Result<(u8, Fields), DecodeError> {
    let magic = u32_at(bytes, 0);
    if magic != MAGIC {
        return Err(DecodeError::Magic(magic));
    }
    if crc32c(&bytes[..60]) != u32_at(bytes, 60) {
        return Err(DecodeError::HeaderChecksum);
    }
    let oldest = bytes[4];
    let newest = bytes[5];
    let version = newest.min(*VERSIONS.end());
    if version < oldest.max(*VERSIONS.start()) {
        return Err(DecodeError::Version { oldest, newest });
    }
    let fields = Fields {
        kind: bytes[6],
        small: bytes[7],
        seq: u64_at(bytes, 8),
        a: u64_at(bytes, 16),
        b: u64_at(bytes, 24),
        era: u32_at(bytes, 32),
        payload_len: u32_at(bytes, 36),
        payload_crc: u32_at(bytes, 40),
    };
    let (accepted, ok): (&str, fn(usize) -> bool) = match fields.kind {
        kind::HELLO => ("144", |len| len == HELLO_LEN),
        kind::PROBE => ("10240", |len| len == PROBE_LEN),
        kind::MARK_ISR | kind::MARK => ("44", |len| len == IsrMark::LEN),
        kind::SEALED => ("32", |len| len == 32),
        kind::WRITE | kind::DATA => ("1 to 1048576", |len| len > 0 && len <= MAX_PAYLOAD),
        kind::REGIONS => {
            ("multiples of 4 up to 1048576", |len| len <= MAX_PAYLOAD && len.is_multiple_of(4))
        }
        kind::HASHES | kind::BLOCKS => ("multiples of 16 up to 1048576", |len| {
            len <= MAX_PAYLOAD && len.is_multiple_of(HASH_LEN)
        }),
        kind::DIRTY_BITMAP => ("multiples of 12 up to 1048576", |len| {
            len <= MAX_PAYLOAD && len.is_multiple_of(DIRTY_LEN)
        }),
        kind::FAILED => ("0 to 1024", |len| len <= 1024),
        kind::ANNOUNCE_TRANSFER | kind::CHANGED | kind::DIFFERENCES | kind::CHECK => {
            ("32", |len| len == 2 * SNAPSHOT_LEN)
        }
        kind::REPAIR_CHECKSUM => ("16", |len| len == SNAPSHOT_LEN),
        kind::REPAIR => ("4112", |len| len == types::BLOCK as usize + SNAPSHOT_LEN),
        kind::ALLOCATED => ("0 or 16", |len| len == 0 || len == SNAPSHOT_LEN),
        kind::SNAPSHOT | kind::REVERT | kind::READ_SNAPSHOT | kind::HASH_SNAPSHOT => {
            ("16", |len| len == SNAPSHOT_LEN)
        }
        kind::HELD => ("multiples of 24 up to 1048576", |len| {
            len <= MAX_PAYLOAD && len.is_multiple_of(HELD_LEN)
        }),
        _ => ("0", |len| len == 0),
    };
    if ok(fields.payload_len as usize) {
        Ok((version, fields))
    } else {
        Err(refuse(&fields, "payload length", u64::from(fields.payload_len), accepted))
    }
}

fn refuse(fields: &Fields, field: &'static str, value: u64, accepted: &'static str) -> DecodeError {
    DecodeError::Field { kind: fields.kind, field, value, accepted }
}

fn decode(fields: &Fields, payload: Buf) -> Result<Frame, DecodeError> {
    let passes_through = matches!(fields.kind, kind::WRITE | kind::DATA);
    if !passes_through && !payload.is_empty() && crc32c(payload.as_slice()) != fields.payload_crc {
        return Err(DecodeError::PayloadChecksum { kind: fields.kind });
    }
    match fields.kind {
        kind::HELLO => decode_hello(fields, payload.as_slice()).map(Frame::Hello),
        kind::PROBE => Ok(Frame::Probe(NodeId(fields.a))),
        kind::SEAL..=kind::ANNOUNCE_TRANSFER => {
            if fields.seq == 0 {
                return Err(refuse(fields, "seq", 0, "1 or more"));
            }
            Ok(Frame::Request { seq: fields.seq, request: decode_request(fields, payload)? })
        }
        kind::SEALED..=kind::MARK => {
            Ok(Frame::Reply { seq: fields.seq, reply: decode_reply(fields, payload)? })
        }
        other => Err(refuse(fields, "kind", u64::from(other), "1 to 33, 64 to 74, 128")),
    }
}

fn decode_hello(fields: &Fields, payload: &[u8]) -> Result<Hello, DecodeError> {
    let role = match fields.small {
        0 => Role::Engine,
        1 => Role::Sealer,
        2 => Role::Reader,
        other => return Err(refuse(fields, "role", u64::from(other), "0 to 2")),
    };
    Ok(Hello {
        cluster: ClusterId::from_bytes(id_at(payload, 0)),
        to: NodeId(u64_at(payload, 136)),
        pool: PoolId::from_bytes(id_at(payload, 112)),
        volume: VolumeId::from_bytes(id_at(payload, 16)),
        replica: ReplicaId::from_bytes(id_at(payload, 32)),
        incarnation: Incarnation::from_bytes(id_at(payload, 48)),
        instance: EngineInstance::from_bytes(id_at(payload, 64)),
        sealed: Epoch(u64_at(payload, 128)),
        epoch: Epoch(fields.a),
        process: Process {
            node: NodeId(fields.b),
            boot: BootId::from_bytes(id_at(payload, 80)),
            run: EngineInstance::from_bytes(id_at(payload, 96)),
        },
        role,
    })
}

fn decode_request(fields: &Fields, payload: Buf) -> Result<Request, DecodeError> {
    let era = Era(fields.era);
    let narrow =
        |field, value| u32::try_from(value).map_err(|_| refuse(fields, field, value, "32 bits"));
    // The id at byte `at` of the payload, if this bit says that there is one.
    let flagged = |bit: u8, at| {
        (fields.small >> bit & 1 != 0)
            .then(|| SnapshotId::from_bytes(id_at(payload.as_slice(), at)))
    };
    Ok(match fields.kind {
        kind::SEAL => Request::Seal,
        kind::WRITE => {
            let durability = match fields.small {
                0 => Durability::Cached,
                1 => Durability::Durable,
                2 => Durability::Commit,
                other => return Err(refuse(fields, "durability", other.into(), "0 to 2")),
            };
            Request::write(fields.a, payload, fields.payload_crc, era).with_durability(durability)
        }
        kind::READ => Request::Read { offset: fields.a, len: narrow("length", fields.b)? },
        kind::FLUSH => Request::Flush,
        kind::ORDERED_FLUSH => Request::OrderedFlush,
        kind::DISCARD => Request::Discard { offset: fields.a, len: fields.b, era },
        kind::WRITE_ZEROES => Request::WriteZeroes { offset: fields.a, len: fields.b, era },
        kind::MARK_INTENT => Request::MarkIntent { offset: fields.a, len: fields.b, era },
        kind::MARK_ISR => Request::MarkIsr(isr_mark(&payload)),
        kind::OPENING_MARK => Request::OpeningMark,
        kind::ANNOUNCE_TRANSFER => Request::AnnounceTransfer {
            snapshot: snapshot(&payload),
            target: ReplicaId::from_bytes(id_at(payload.as_slice(), SNAPSHOT_LEN)),
        },
        kind::PING => {
            Request::Ping { lease: types::LEASE.saturating_sub(Duration::from_millis(fields.a)) }
        }
        kind::PREPARE_SNAPSHOT => Request::PrepareSnapshot,
        kind::CLOSE_ERA => Request::CloseEra { era },
        kind::INTENTS => Request::Intents {
            above: EraStamp { epoch: Epoch(fields.a), era },
            first: narrow("first region", fields.b)?,
        },
        kind::SYNC_POINT => Request::SyncPoint { number: fields.era },
        kind::DIRTY => Request::Dirty { first: narrow("first region", fields.b)? },
        kind::HASH => Request::Hash { offset: fields.a, len: fields.b },
        kind::SNAPSHOT => Request::Snapshot { snapshot: snapshot(&payload), size: fields.a },
        kind::REVERT => Request::Revert { snapshot: snapshot(&payload), era },
        kind::SNAPSHOTS => Request::Snapshots,
        kind::READ_SNAPSHOT => Request::ReadSnapshot {
            snapshot: snapshot(&payload),
            offset: fields.a,
            len: narrow("length", fields.b)?,
        },
        kind::HASH_SNAPSHOT => {
            Request::HashSnapshot { snapshot: snapshot(&payload), offset: fields.a, len: fields.b }
        }
        kind::CHANGED => Request::Changed {
            snapshot: snapshot(&payload),
            base: SnapshotId::from_bytes(id_at(payload.as_slice(), 16)),
            first: narrow("first region", fields.b)?,
        },
        kind::ALLOCATED => Request::Allocated {
            snapshot: (!payload.is_empty()).then(|| snapshot(&payload)),
            count: narrow("region count", fields.a)?,
            first: narrow("first region", fields.b)?,
        },
        kind::DIFFERENCES => Request::Differences {
            snapshot: flagged(0, 0),
            base: flagged(1, SNAPSHOT_LEN),
            first: narrow("first region", fields.b)?,
        },
        kind::CHECK => Request::Check {
            snapshot: flagged(0, 0),
            base: flagged(1, SNAPSHOT_LEN),
            offset: fields.a,
            len: narrow("length", fields.b)?,
            trust: fields.small & 4 != 0,
        },
        kind::REPAIR => Request::Repair {
            snapshot: flagged(0, types::BLOCK as usize),
            offset: fields.a,
            data: payload.slice(0..types::BLOCK as usize),
        },
        kind::REPAIR_CHECKSUM => Request::RepairChecksum {
            snapshot: flagged(0, 0),
            offset: fields.a,
            crc: narrow("checksum", fields.b)?,
        },
        kind::MARK_LOST => Request::MarkLost { offset: fields.a, era },
        kind::UNVERIFIED => Request::Unverified { first: narrow("first region", fields.b)? },
        _ => Request::Close { clean: fields.small != 0 },
    })
}

fn snapshot(payload: &Buf) -> SnapshotId {
    SnapshotId::from_bytes(id_at(payload.as_slice(), 0))
}

fn isr_mark(payload: &Buf) -> IsrMark {
    IsrMark::from_bytes(&core::array::from_fn(|at| payload.as_slice()[at]))
}

fn decode_reply(fields: &Fields, payload: Buf) -> Result<Reply, DecodeError> {
    Ok(match fields.kind {
        kind::SEALED => {
            let bytes = payload.as_slice();
            Reply::Sealed(SealInfo {
                epoch: Epoch(fields.a),
                size: fields.b,
                last_closed: EraStamp {
                    epoch: Epoch(u64_at(bytes, 0)),
                    era: Era(u32_at(bytes, 8)),
                },
                same_boot: fields.small & 1 != 0,
                write_back: fields.small & 4 != 0,
                clean: fields.small & 2 != 0,
                unverified: fields.small & 16 != 0,
                opening_mark: fields.small & 32 != 0,
                boot: BootId::from_bytes(id_at(bytes, 16)),
            })
        }
        kind::DONE => Reply::Done,
        kind::MARK => Reply::Mark(isr_mark(&payload)),
        kind::PONG => Reply::Pong {
            stalled_ms: fields.a,
            available: fields.b,
            suspect: (fields.small & 1 != 0).then_some(fields.era),
            cache: match fields.small >> 1 & 3 {
                1 => DiskCache::WriteBack,
                3 => DiskCache::WriteThrough,
                _ => DiskCache::Unknown,
            },
        },
        kind::DATA => Reply::Data { data: payload, crc: fields.payload_crc },
        kind::REGIONS => Reply::Regions { regions: words(&payload), next: next_region(fields)? },
        kind::DIRTY_BITMAP => {
            let point = SyncPoint { epoch: Epoch(fields.b), number: fields.era };
            let entries = payload.as_slice().chunks_exact(DIRTY_LEN);
            Reply::Dirty {
                since: (fields.small != 0).then_some(point),
                regions: entries.map(|entry| (u32_at(entry, 0), u64_at(entry, 4))).collect(),
                next: next_region(fields)?,
            }
        }
        kind::HASHES => {
            let hashes = payload.as_slice().chunks_exact(HASH_LEN);
            Reply::Hashes(hashes.map(|chunk| u128::from_le_bytes(id_at(chunk, 0))).collect())
        }
        kind::BLOCKS => Reply::Blocks(
            crate::blocks::decode(payload.as_slice())
                .map_err(|state| refuse(fields, "block state", state.into(), "0 to 4"))?,
        ),
        kind::HELD => Reply::Snapshots(
            payload
                .as_slice()
                .chunks_exact(HELD_LEN)
                .map(|chunk| StoredSnapshot {
                    snapshot: SnapshotId::from_bytes(id_at(chunk, 0)),
                    size: u64_at(chunk, 16),
                })
                .collect(),
        ),
        _ => Reply::Failed(decode_error(fields, &payload)?),
    })
}

fn next_region(fields: &Fields) -> Result<Option<u32>, DecodeError> {
    if fields.a == u64::MAX {
        return Ok(None);
    }
    match u32::try_from(fields.a) {
        Ok(region) => Ok(Some(region)),
        Err(_) => Err(refuse(fields, "next region", fields.a, "32 bits, or none")),
    }
}

fn words(payload: &Buf) -> Vec<u32> {
    payload.as_slice().chunks_exact(4).map(|chunk| u32_at(chunk, 0)).collect()
}

fn decode_error(fields: &Fields, payload: &Buf) -> Result<WireError, DecodeError> {
    let reason = String::from_utf8_lossy(payload.as_slice()).into_owned();
    Ok(match fields.small {
        code::FENCED => WireError::Fenced { sealed: Epoch(fields.a) },
        code::REPLICA_FAILED => WireError::ReplicaFailed { reason },
        code::DISK => WireError::Disk { errno: i32::try_from(fields.a).unwrap_or(5) },
        code::NO_SPACE => WireError::NoSpace,
        code::CHECKSUM => WireError::Checksum { offset: fields.a },
        code::INVALID => WireError::Invalid { reason },
        code::REFUSED => WireError::Refused { reason },
        code::NO_SNAPSHOT => WireError::NoSnapshot,
        other => return Err(refuse(fields, "error code", u64::from(other), "1 to 8")),
    })
}

#[cfg(test)]
mod tests;
