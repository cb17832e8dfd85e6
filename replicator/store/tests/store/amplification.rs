//! Counts the bytes and flushes that reach the disk, with volumes of realistic size. `--nocapture`
//! prints the figures of docs/internals/benchmarks.md.

use std::collections::VecDeque;
use std::time::Duration;

use kit::Rng;
use store::{
    Admin, DEFAULT_EXTENT_SIZE as EXTENT, FormatOptions, Input, IoResult, Output, PoolDisk,
    PoolFeature, SessionId, Store,
};
use types::{BLOCK, Buf, BufMut, Epoch, Era, EraStamp, Instant};
use wire::{Reply, Request, Role};

use crate::disk::SimDisk;
use crate::node::{
    MIB, Node, filled, format_options, incarnation, open_options, replica, volume, write,
};
use crate::snapshots::id;

const GIB: u64 = 1 << 30;
/// The bytes of the database under hourly snapshots.
const DATABASE: u64 = 256 * MIB;
const SESSION: SessionId = SessionId(1);
/// Every byte of volume data.
const DATA: u8 = 7;

/// One volume, with one request at a time.
struct Counted {
    disk: SimDisk,
    store: Store,
    can_zero: bool,
    now: Instant,
    era: u32,
    bytes: u64,
    /// Syncs and durable writes.
    flushes: u64,
    reads: u64,
}

impl Counted {
    fn new(size: u64, extent_size: u64, can_zero: bool) -> Self {
        let mut disk = SimDisk::new(size + GIB);
        store::format(&mut disk, &FormatOptions { extent_size, ..format_options() }).unwrap();
        let store = store::open(&mut disk, &open_options(1)).unwrap();
        let mut this =
            Self { disk, store, can_zero, now: Instant(0), era: 1, bytes: 0, flushes: 0, reads: 0 };
        let admin = Admin::CreateReplica {
            volume: volume(1),
            replica: replica(1),
            incarnation: incarnation(1),
            size,
        };
        this.run(Input::Admin { op: 1, admin });
        let admin = Admin::EnableFeature(PoolFeature::RedundantJournal);
        this.run(Input::Admin { op: 3, admin });
        this.run(Input::Open { session: SESSION, hello: Node::hello(1, 1, Role::Engine) });
        assert!(matches!(this.ask(Request::Seal), Reply::Sealed(_)));
        this
    }

    /// A volume of 16 GiB in which every extent is allocated, and no region is marked.
    fn allocated() -> Self {
        let mut this = Self::new(16 * GIB, EXTENT, true);
        this.era((0..16 * GIB).step_by(EXTENT as usize), BLOCK);
        // That made all zones hot, and one quiet era must cool them down.
        this.era(random(0, 1, MIB), BLOCK);
        this
    }

    fn run(&mut self, input: Input) -> Option<Reply> {
        let mut inputs = VecDeque::from([input]);
        let mut out = Vec::new();
        let mut answer = None;
        while let Some(input) = inputs.pop_front() {
            self.store.step(self.now, input, &mut out);
            for output in out.drain(..) {
                let (id, done) = match output {
                    Output::Write { id, offset, data, durable } => {
                        self.bytes += data.len() as u64;
                        self.flushes += u64::from(durable);
                        (id, self.disk.write_at(offset, &data))
                    }
                    Output::Sync { id } => {
                        self.flushes += 1;
                        (id, self.disk.sync())
                    }
                    Output::Zero { id, .. } => (id, if self.can_zero { Ok(()) } else { Err(95) }),
                    Output::Reply { reply, .. } => {
                        answer = Some(reply);
                        continue;
                    }
                    Output::Read { id, offset, len } => {
                        self.reads += 1;
                        let is_merge = self.store.stats().redirect_extents > 0;
                        assert!(is_merge || u64::from(len) == 2 * BLOCK, "data are read");
                        let mut page = BufMut::zeroed(len as usize);
                        let done = self.disk.read_at(offset, &mut page).map(|()| page.freeze());
                        inputs.push_back(Input::Io { id, result: IoResult::Read(done) });
                        continue;
                    }
                    _ => continue,
                };
                inputs.push_back(Input::Io { id, result: IoResult::Done(done) });
            }
        }
        answer
    }

    fn ask(&mut self, request: Request) -> Reply {
        self.run(Input::Request { session: SESSION, seq: 1, request }).unwrap()
    }

    /// Writes `len` bytes at each offset, and returns the number of writes.
    fn write(&mut self, offsets: impl Iterator<Item = u64>, len: u64) -> f64 {
        let data = filled(len, DATA);
        offsets.fold(0.0, |count, offset| {
            assert_eq!(self.ask(write(offset, data.clone(), self.era)), Reply::Done);
            count + 1.0
        })
    }

    /// Writes, and closes the era. Returns the disk's bytes per byte, and its flushes per write.
    fn era(&mut self, offsets: impl Iterator<Item = u64>, len: u64) -> (f64, f64) {
        (self.bytes, self.flushes) = (0, 0);
        let writes = self.write(offsets, len);
        assert_eq!(self.ask(Request::CloseEra { era: Era(self.era) }), Reply::Done);
        self.era += 1;
        (self.bytes as f64 / len as f64 / writes, self.flushes as f64 / writes)
    }

    /// The MiB that a resync would compare after a crash. The same lose their checksums.
    fn price(mut self) -> u64 {
        let above = EraStamp { epoch: Epoch(1), era: Era(self.era - 1) };
        let Reply::Regions { regions, .. } = self.ask(Request::Intents { above, first: 0 }) else {
            panic!("no regions")
        };
        let unverified = store::open(&mut self.disk, &open_options(2))
            .unwrap()
            .unverified()
            .first()
            .map_or(0, |(_, bytes)| *bytes);
        assert_eq!(unverified, regions.len() as u64 * MIB);
        unverified / MIB
    }
}

fn random(seed: u64, count: u32, within: u64) -> impl Iterator<Item = u64> {
    let mut rng = Rng::from_seed(seed);
    (0..count).map(move |_| rng.below(within / BLOCK) * BLOCK)
}

/// A rebuild writes 1 MiB at a time, or 128 KiB beside a database.
#[test]
fn new_data_is_written_once_without_write_zeroes() {
    for (len, total, most) in [(MIB, GIB, 1.02), (128 << 10, GIB, 1.08), (BLOCK, 64 * MIB, 3.1)] {
        let (bytes, flushes) =
            Counted::new(16 * GIB, EXTENT, false).era((0..total).step_by(len as usize), len);
        let flushes = flushes * (MIB / len) as f64;
        println!(
            "first writes of {len} bytes: {bytes:.3} bytes per byte, {flushes:.3} flushes per MiB"
        );
        assert!(bytes <= most && (len == BLOCK || flushes < 0.125));
    }
}

/// PostgreSQL fills a segment of its log with zeros. Each commit then writes the last page again.
#[test]
fn a_commit_to_a_prefilled_log_is_one_flush() {
    const SEGMENT: u64 = 16 * MIB;
    for can_zero in [true, false] {
        let mut volume = Counted::new(GIB, EXTENT, can_zero);
        volume.run(Input::Admin { op: 4, admin: Admin::EnableFeature(PoolFeature::ZeroMarks) });
        for offset in (0..SEGMENT).step_by(MIB as usize) {
            assert_eq!(volume.ask(write(offset, filled(MIB, 0), 1)), Reply::Done);
        }
        assert_eq!(volume.ask(Request::Flush), Reply::Done);
        volume.flushes = 0;
        let mut commits = 0;
        for offset in (0..SEGMENT - BLOCK).step_by(BLOCK as usize) {
            volume.write([offset].into_iter(), 2 * BLOCK);
            assert_eq!(volume.ask(Request::Flush), Reply::Done);
            commits += 1;
        }
        let flushes = volume.flushes as f64 / f64::from(commits);
        assert!(flushes < 1.01, "{flushes:.3} flushes per commit, can_zero: {can_zero}");
    }
}

#[test]
fn random_first_writes_rarely_flush() {
    let mut volume = Counted::new(16 * GIB, EXTENT, false);
    for era in 0..2 {
        let (bytes, flushes) = volume.era(random(era, 30_000, 16 * GIB), BLOCK);
        println!("random first writes: {bytes:.2} bytes per byte, {flushes:.3} flushes per write");
        assert!(bytes < 3.5 && flushes <= 0.1);
    }
}

/// An era has 3,000 writes on a hard disk, and far more on anything else.
#[test]
fn random_overwrites_of_16_gib_rarely_flush() {
    for writes in [3000, 30_000] {
        let mut volume = Counted::allocated();
        let [first, second, third] =
            [1, 2, 3].map(|era| volume.era(random(era, writes, 16 * GIB), BLOCK).1);
        println!(
            "{writes} writes per era: {first:.4}, {second:.4} and {third:.4} flushes per write"
        );
        assert!(first < 0.2 && second.max(third) < 0.02);
    }
}

#[test]
fn only_hot_zones_of_a_busy_volume_are_marked() {
    // The writes of an era, the bytes that they are spread over, and the most MiB to be marked.
    for (writes, within, most) in
        [(30, 128 * MIB, 30), (60, 16 * GIB, 200), (3000, GIB, 1040), (3000, 16 * GIB, 16_384)]
    {
        let mut volume = Counted::allocated();
        volume.era(random(1, writes, within), BLOCK);
        volume.write(random(2, writes, within), BLOCK);
        let price = volume.price();
        println!("{writes} writes per era within {} MiB: {price} MiB are marked", within / MIB);
        assert!(price <= most);
    }
}

#[test]
fn sparse_extents_are_filled_at_their_limit() {
    const LIMIT: u64 = 1 << 18;
    let mut volume = Counted::new(17 * GIB, 64 << 10, false);
    // Each write begins two extents.
    volume.era((0..LIMIT / 2 + 100).map(|n| (2 * n + 1) * (64 << 10) - BLOCK), 2 * BLOCK);
    let sparse = volume.store.stats().sparse_extents;
    assert!((LIMIT / 2..=LIMIT).contains(&sparse), "{sparse}");
    assert_eq!(
        store::open(&mut volume.disk, &open_options(2)).unwrap().stats().sparse_extents,
        sparse
    );
}

#[test]
fn one_reply_shows_that_a_large_volume_is_empty() {
    let mut volume = Counted::new(16 * GIB, EXTENT, true);
    volume.run(Input::Admin {
        op: 2,
        admin: Admin::ResizeReplica { replica: replica(1), size: 200 * GIB },
    });
    let all = Request::Allocated { snapshot: None, first: 0, count: 200 << 10 };
    assert_eq!(volume.ask(all.clone()), Reply::Regions { regions: vec![], next: None });
    volume.write([199 * GIB].into_iter(), BLOCK);
    assert_eq!(volume.ask(all), Reply::Regions { regions: vec![], next: Some(64 << 10) });
}

#[test]
fn a_stream_adds_no_flush_to_those_of_commits() {
    let mut volume = Counted::allocated();
    volume.write([0, MIB].into_iter(), MIB);
    volume.flushes = 0;
    for commit in 1..=50 {
        volume.write([2 * commit * MIB, (2 * commit + 1) * MIB].into_iter(), MIB);
        volume.ask(Request::Flush);
    }
    assert_eq!(volume.flushes, 50);
}

#[test]
fn two_streams_that_take_turns_need_no_more_flushes_than_each_alone() {
    let [one, two] = [1, 2].map(|streams| {
        let mut volume = Counted::allocated();
        volume.flushes = 0;
        for region in 0..8 {
            volume.write((1..=streams).map(|stream| stream * GIB + region * MIB), MIB);
        }
        volume.flushes
    });
    assert!(two <= 2 * one, "{two} flushes for two streams, {one} for one");
}

/// A database changes 1 % of its pages at random in each hour, and the last 24 hourly snapshots are kept.
/// Returns the volume, and the bytes written per changed byte in the last four of these `hours`.
fn hourly_snapshots(feature: Option<PoolFeature>, hours: u8) -> (Counted, f64) {
    const PAGE: u64 = 8 << 10;
    const PAGES: u64 = DATABASE / PAGE / 100;
    const KEPT: u8 = 24;
    let mut volume = Counted::new(8 * GIB, EXTENT, true);
    if let Some(feature) = feature {
        volume.run(Input::Admin { op: 2, admin: Admin::EnableFeature(feature) });
    }
    // The disk returns zeros, and merges must not take them for damage.
    let page = |offset, era| write(offset, Buf::zeroed(PAGE as usize), era);
    for offset in (0..DATABASE).step_by(EXTENT as usize) {
        assert_eq!(volume.ask(page(offset, 1)), Reply::Done);
    }
    let mut rng = Rng::from_seed(1);
    for hour in 0..hours {
        assert_eq!(
            volume.ask(Request::Snapshot { snapshot: id(hour), size: DATABASE }),
            Reply::Done
        );
        if hour + 4 == hours {
            volume.bytes = 0;
        }
        if let Some(oldest) = hour.checked_sub(KEPT) {
            let admin = Admin::DropSnapshot { replica: replica(1), snapshot: id(oldest) };
            volume.run(Input::Admin { op: 2, admin });
        }
        for written in 1..=PAGES {
            assert_eq!(
                volume.ask(page(rng.below(DATABASE / PAGE) * PAGE, volume.era)),
                Reply::Done
            );
            volume.now = volume.now.after(Duration::from_secs(3600) / PAGES as u32);
            volume.run(Input::Tick);
            // That is about every 30 s.
            if written % 3 == 0 {
                assert_eq!(volume.ask(Request::CloseEra { era: Era(volume.era) }), Reply::Done);
                volume.era += 1;
            }
        }
        assert!(!volume.store.stats().merging);
    }
    let bytes = volume.bytes as f64 / (4 * PAGES * PAGE) as f64;
    (volume, bytes)
}

#[test]
fn hourly_snapshots_cost_less_than_ten_bytes_per_changed_byte() {
    let (_, merged) = hourly_snapshots(None, 4);
    let (mut volume, copied_back) = hourly_snapshots(Some(PoolFeature::CopyBack), 30);
    let stats = volume.store.stats();
    volume.reads = 0;
    for offset in (0..DATABASE).step_by(MIB as usize) {
        assert!(matches!(
            volume.ask(Request::Read { offset, len: MIB as u32 }),
            Reply::Data { .. }
        ));
    }
    let reads = volume.reads / (DATABASE / MIB);
    println!("{copied_back:.1} bytes per byte with copy-backs, and {merged:.1} without");
    println!("{} redirect extents, {reads} disk reads per MiB", stats.redirect_extents);
    assert!(copied_back < 10.0 && merged > 26.0);
    assert!(stats.copied_back_extents > 1500, "six snapshots were dropped");
    let occupied = DATABASE + stats.redirect_extents * EXTENT;
    assert!(stats.capacity - stats.free < occupied + occupied / 100);
}
