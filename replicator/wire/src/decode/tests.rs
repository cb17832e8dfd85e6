#![allow(clippy::unwrap_used)]
use super::*;
use crate::encode;

fn samples() -> Vec<Frame> {
    let hello = Hello {
        cluster: ClusterId::from_bytes([1; 16]),
        to: NodeId(11),
        pool: types::PoolId::from_bytes([12; 16]),
        volume: VolumeId::from_bytes([2; 16]),
        replica: ReplicaId::from_bytes([3; 16]),
        incarnation: Incarnation::from_bytes([4; 16]),
        instance: EngineInstance::from_bytes([5; 16]),
        sealed: Epoch(6),
        epoch: Epoch(7),
        process: Process {
            node: NodeId(3),
            boot: BootId::from_bytes([8; 16]),
            run: EngineInstance::from_bytes([9; 16]),
        },
        role: Role::Sealer,
    };
    let info = SealInfo {
        epoch: Epoch(9),
        last_closed: EraStamp { epoch: Epoch(8), era: Era(4) },
        same_boot: true,
        write_back: true,
        opening_mark: false,
        unverified: false,
        clean: false,
        size: 1 << 30,
        boot: BootId::from_bytes([6; 16]),
    };
    let mut data = BufMut::with_len(200_000);
    for (i, byte) in data.as_mut_slice().iter_mut().enumerate() {
        *byte = (i * 7 % 251) as u8;
    }
    let data = data.freeze();
    let crc = crc32c(data.as_slice());
    let era = Era(11);
    let snapshot = SnapshotId::from_bytes([13; 16]);
    let requests = [
        Request::Seal,
        Request::write(4096, data.slice(0..4096), 77, era),
        Request::write(1 << 20, data.clone(), crc, era),
        Request::Read { offset: 8192, len: 4096 },
        Request::Flush,
        Request::OrderedFlush,
        Request::Discard { offset: 0, len: 1 << 30, era },
        Request::WriteZeroes { offset: 4096, len: 4096, era },
        Request::MarkIntent { offset: 1 << 20, len: 4096, era },
        Request::Ping { lease: types::LEASE },
        Request::SyncPoint { number: 12 },
        Request::MarkIsr(types::IsrMark::new(Epoch(3), 2, [types::ReplicaId::from_bytes([7; 16])])),
        Request::Dirty { first: 5 },
        Request::CloseEra { era },
        Request::Intents { above: EraStamp { epoch: Epoch(3), era: Era(2) }, first: 9 },
        Request::Hash { offset: 1 << 20, len: 1 << 20 },
        Request::Close { clean: true },
        Request::Snapshot { snapshot, size: 1 << 30 },
        Request::Revert { snapshot, era },
        Request::Snapshots,
        Request::ReadSnapshot { snapshot, offset: 8192, len: 4096 },
        Request::HashSnapshot { snapshot, offset: 1 << 20, len: 1 << 20 },
        Request::Changed { base: SnapshotId::from_bytes([77; 16]), snapshot, first: 9 },
        Request::Allocated { snapshot: Some(snapshot), first: 9, count: 4 },
        Request::Allocated { snapshot: None, first: 9, count: 4 },
    ];
    let errors = [
        WireError::Fenced { sealed: Epoch(12) },
        WireError::ReplicaFailed { reason: "gone".into() },
        WireError::Disk { errno: 5 },
        WireError::NoSpace,
        WireError::NoSnapshot,
        WireError::Checksum { offset: 4096 },
        WireError::Invalid { reason: String::new() },
        WireError::Refused { reason: "ü".repeat(100) },
    ];
    let replies = [
        Reply::Sealed(info),
        Reply::Done,
        Reply::Pong {
            stalled_ms: 7000,
            available: 1 << 40,
            suspect: None,
            cache: DiskCache::Unknown,
        },
        Reply::Dirty {
            since: Some(SyncPoint { epoch: Epoch(3), number: 12 }),
            regions: vec![(1, u64::MAX - 1), (9, 2)],
            next: Some(10),
        },
        Reply::Dirty { since: None, regions: vec![], next: None },
        Reply::Data { data, crc },
        Reply::Regions { regions: vec![1, 2, 9], next: Some(10) },
        Reply::Regions { regions: vec![], next: None },
        Reply::Hashes(vec![u128::MAX - 5; 16]),
        Reply::Snapshots(vec![StoredSnapshot { snapshot, size: 1 << 30 }; 3]),
    ];
    let probe = Frame::Probe(hello.to);
    let mut frames = vec![Frame::Hello(hello), probe];
    frames.extend(
        requests.into_iter().zip(1..).map(|(request, seq)| Frame::Request { seq, request }),
    );
    frames.extend(
        replies
            .into_iter()
            .chain(errors.into_iter().map(Reply::Failed))
            .zip(0..)
            .map(|(reply, seq)| Frame::Reply { seq, reply }),
    );
    frames
}

fn bytes_of(frame: &Frame) -> Vec<u8> {
    let encoded = encode(frame);
    let mut bytes = encoded.header.to_vec();
    bytes.extend(encoded.payload.iter().flat_map(|payload| payload.as_slice().to_vec()));
    bytes
}

/// Feeds `bytes` to a decoder at most `step` bytes at a time, as a socket would.
fn run(bytes: &[u8], step: usize) -> Result<Vec<Frame>, DecodeError> {
    feed(Decoder::default(), bytes, step)
}

fn feed(mut decoder: Decoder, bytes: &[u8], step: usize) -> Result<Vec<Frame>, DecodeError> {
    let mut frames = Vec::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        let Receive { mut buf, start } = decoder.receive();
        let count = rest.len().min(step).min(buf.len() - start);
        assert!(count > 0, "the decoder must always offer buffer space");
        buf.as_mut_slice()[start..start + count].copy_from_slice(&rest[..count]);
        rest = &rest[count..];
        decoder.received(buf, count);
        while let Some(frame) = decoder.next_frame()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

#[test]
fn every_frame_decodes_however_the_stream_is_split() {
    let frames = samples();
    let bytes: Vec<u8> = frames.iter().flat_map(bytes_of).collect();
    for step in [1, 63, 64, 65, 1000, 4096, 70_000, usize::MAX] {
        assert_eq!(run(&bytes, step).unwrap(), frames, "step {step}");
    }
}

#[test]
fn frame_begun_in_an_external_buffer_continues_in_the_decoders_own() {
    let frames = samples();
    let bytes: Vec<u8> = frames.iter().flat_map(bytes_of).collect();
    for cut in (0..600).chain([10_000, 200_000, bytes.len()]) {
        let mut decoder = Decoder::default();
        let mut found = Vec::new();
        for mut chunk in bytes[..cut].chunks(100) {
            while let Some(frame) = decoder.next_frame_of(&mut chunk).unwrap() {
                found.push(frame);
            }
            assert!(chunk.is_empty());
        }
        found.extend(feed(decoder, &bytes[cut..], 70_000).unwrap());
        assert!(found == frames, "cut at {cut}");
    }
}

#[test]
fn a_flipped_bit_is_refused_or_left_to_the_data_checksum() {
    for frame in samples() {
        let bytes = bytes_of(&frame);
        let passes_through = matches!(
            frame,
            Frame::Request { request: Request::Write { .. }, .. }
                | Frame::Reply { reply: Reply::Data { .. }, .. }
        );
        let checked = if passes_through { HEADER } else { bytes.len() };
        for bit in 0..checked.min(2 * HEADER) * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(run(&damaged, usize::MAX).is_err(), "{frame:?} bit {bit}");
        }
    }
}

#[test]
fn a_truncated_frame_yields_nothing() {
    for frame in samples() {
        let bytes = bytes_of(&frame);
        for len in [1, HEADER - 1, bytes.len() - 1] {
            assert_eq!(run(&bytes[..len], usize::MAX), Ok(vec![]));
        }
    }
}

#[test]
fn invalid_lengths_are_refused_before_allocating() {
    for (kind, len) in [
        (kind::WRITE, MAX_PAYLOAD as u32 + 1),
        (kind::WRITE, 0),
        (kind::HELLO, 79),
        (kind::PING, 1),
        (kind::HASHES, 12),
        (kind::FAILED, 4096),
        (0, 0),
        (200, 0),
    ] {
        let mut header =
            encode(&Frame::Request { seq: 1, request: Request::Ping { lease: types::LEASE } })
                .header;
        header[6] = kind;
        header[36..40].copy_from_slice(&len.to_le_bytes());
        let crc = crc32c(&header[..60]);
        header[60..64].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(run(&header, 64), Err(DecodeError::Field { .. })), "{kind} {len}");
    }
}

#[test]
fn ping_carries_the_length_of_its_lease() {
    let ping = Frame::Request { seq: 1, request: Request::Ping { lease: Duration::from_secs(1) } };
    assert_eq!(run(&encode(&ping).header, 64), Ok(vec![ping]));
}

#[test]
fn connection_uses_the_newest_common_version() {
    let with = |oldest, newest| {
        let mut ping = crate::encode(&Frame::Request {
            seq: 1,
            request: Request::Ping { lease: types::LEASE },
        });
        let mut decoder = Decoder::default();
        ping.header[4..6].copy_from_slice(&[oldest, newest]);
        let header = ping.fragment(0..0, Signals::default()).header;
        decoder.next_frame_of(&mut &header[..]).map(|_| decoder.version())
    };
    assert_eq!(with(1, 1), Ok(1));
    assert_eq!(with(1, 99), Ok(*VERSIONS.end()));
    assert_eq!(with(98, 99), Err(DecodeError::Version { oldest: 98, newest: 99 }));
    assert_eq!(with(0, 0), Err(DecodeError::Version { oldest: 0, newest: 0 }));
}

#[test]
fn frames_of_version_1_keep_their_bytes() {
    // Leaves out the versions, and the checksum that covers them.
    let stable = |bytes: Vec<u8>| [&bytes[..4], &bytes[6..60], &bytes[HEADER..]].concat();
    let bytes: Vec<u8> = samples().iter().map(bytes_of).flat_map(stable).collect();
    assert_eq!(
        crc32c(&bytes),
        2_103_221_943,
        "a released frame has changed; see docs/internals/formats.md"
    );
}

#[test]
fn checks_and_repairs_decode() {
    use crate::{Block, Digest};
    let snapshot = Some(types::SnapshotId::from_bytes([4; 16]));
    let requests = [
        Request::Check { snapshot: None, base: snapshot, offset: 8192, len: 4096, trust: true },
        Request::Check { snapshot, base: None, offset: 0, len: 1 << 20, trust: false },
        Request::Repair { snapshot, offset: 8192, data: Buf::copy_of(&[7; 4096]) },
        Request::Repair { snapshot: None, offset: 0, data: Buf::zeroed(4096) },
        Request::RepairChecksum { snapshot, offset: 8192, crc: u32::MAX },
        Request::MarkLost { offset: 8192, era: Era(3) },
        Request::Unverified { first: 7 },
        Request::Differences { snapshot, base: None, first: 9 },
        Request::Differences { snapshot: None, base: snapshot, first: 9 },
        Request::PrepareSnapshot,
        Request::write(0, Buf::zeroed(4096), 1, Era(1)).with_durability(Durability::Durable),
        Request::write(0, Buf::zeroed(4096), 1, Era(1)).with_durability(Durability::Commit),
        Request::OpeningMark,
        Request::AnnounceTransfer {
            snapshot: SnapshotId::from_bytes([7; 16]),
            target: types::ReplicaId::from_bytes([8; 16]),
        },
    ];
    let digest = Digest { crc: 5, hash: u64::MAX - 1 };
    let blocks = vec![
        Block::Shared,
        Block::Verified(digest),
        Block::Unverified(digest),
        Block::Damaged { expected: Some(9) },
        Block::Damaged { expected: None },
        Block::Lost,
    ];
    let mut frames = Vec::from(requests.map(|request| Frame::Request { seq: 1, request }));
    frames.extend(
        [blocks, Vec::new()].map(|blocks| Frame::Reply { seq: 1, reply: Reply::Blocks(blocks) }),
    );
    for (suspect, cache) in [
        (Some(0), DiskCache::Unknown),
        (Some(9), DiskCache::WriteBack),
        (None, DiskCache::WriteThrough),
    ] {
        let reply = Reply::Pong { stalled_ms: 0, available: 0, suspect, cache };
        frames.push(Frame::Reply { seq: 1, reply });
    }
    let bytes: Vec<u8> = frames.iter().flat_map(bytes_of).collect();
    assert_eq!(run(&bytes, 100), Ok(frames));
}

fn data(seq: u64) -> Frame {
    let bytes: Vec<u8> = (0..200_000).map(|at| (at % 251 + seq) as u8).collect();
    Frame::Reply { seq, reply: Reply::Data { data: Buf::copy_of(&bytes), crc: 0 } }
}

fn fragment(seq: u64, range: core::ops::Range<usize>, background: bool) -> Vec<u8> {
    let signals = Signals { marker: true, background, interactive: true, credit: 0 };
    let crate::Encoded { header, payload } = encode(&data(seq)).fragment(range, signals);
    [&header, payload.unwrap().as_slice()].concat()
}

#[test]
fn fragments_are_reassembled_around_other_frames() {
    let signals = Signals { credit: 7, interactive: true, ..Signals::default() };
    let bytes = [
        fragment(1, 0..150_000, false),
        fragment(2, 0..10, true),
        crate::acknowledgement(3, signals).header.to_vec(),
        fragment(3, 0..200_000, false),
        fragment(2, 10..200_000, true),
        fragment(1, 150_000..200_000, false),
    ]
    .concat();
    for step in [63, 5000, 1 << 20] {
        assert_eq!(feed(Decoder::default(), &bytes, step).unwrap(), [3, 2, 1].map(data));
    }
    let mut decoder = Decoder::default();
    let mut rest = &bytes[..];
    let mut background = Vec::new();
    while decoder.next_frame_of(&mut rest).unwrap().is_some() {
        background.push(decoder.is_background());
    }
    assert_eq!(background, [false, true, false]);
    let feedback = Feedback { markers: 5, acknowledged: 3, credit: Some(7), interactive: true };
    assert_eq!(decoder.take_feedback(), feedback);
}

/// A gap would expose earlier contents of the buffer.
#[test]
fn a_fragment_must_continue_its_frame() {
    for (seq, range, background) in [
        (1, 11..20, false),
        (1, 0..20, false),
        (1, 10..10, false),
        (2, 10..20, false),
        (1, 10..20, true),
    ] {
        let bytes = [fragment(1, 0..10, false), fragment(seq, range, background)].concat();
        assert!(matches!(feed(Decoder::default(), &bytes, 99), Err(DecodeError::Field { .. })));
    }
}
