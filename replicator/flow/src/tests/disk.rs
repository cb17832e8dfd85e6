//! A database and bulk writers or a backup share a disk that has a write cache and does one thing at a time.

use crate::{PoolScheduler, Submission};
use std::collections::{BTreeMap, BTreeSet};
use types::{Buf, Era, Instant, REGION};
use wire::Request;

const MS: u64 = 1_000_000;
const DATABASE: u64 = 0;
const BULK: usize = 256 << 10;
const BACKUP: u64 = 100;
/// The regions that a backup has requested and not processed yet.
const BACKUP_DEPTH: usize = 4;

enum Event {
    Commit,
    Written(u64),
    Flushed,
    Read,
    /// The mover has processed a region, and asks for another.
    Consumed,
}

#[derive(Default)]
struct Pool {
    mb_per_second: u64,
    flush: u64,
    /// How much work the cache holds.
    cache: u64,
    /// The database's pause between commits.
    think: u64,
    background: bool,
    /// The time that a backup's mover and link take for each region.
    mover: u64,
    mover_busy_until: u64,
    scheduler: PoolScheduler,
    now: u64,
    busy_until: u64,
    seq: u64,
    commit_began: u64,
    /// By time and sequence number.
    events: BTreeMap<(u64, u64), Event>,
}

#[derive(Debug)]
struct Outcome {
    /// The bulk work's percentage of the disk.
    share: u64,
    commits_per_second: u64,
    commit_mean: u64,
    commit_p99: u64,
    longest_backlog: u64,
    /// The number of moments at which bulk work started, per commit.
    batches: f64,
}

impl Pool {
    fn new(mb_per_second: u64, cache: u64) -> Self {
        Self { mb_per_second, flush: 8 * MS, cache, ..Self::default() }
    }

    fn submit(&mut self, link: u64, request: Request) {
        self.seq += 1;
        let background = self.background && link != DATABASE;
        self.scheduler.push(Submission { link, seq: self.seq, request, background });
    }

    fn write(&mut self, link: u64) {
        let data: Buf =
            types::BufMut::with_len(if link == DATABASE { 8192 } else { BULK }).freeze();
        self.submit(link, Request::write(0, data, 0, Era(1)));
    }

    fn start_writers(&mut self, count: u64) {
        (0..count * 16).for_each(|index| self.write(1 + index % count));
    }

    fn read(&mut self) {
        let snapshot = types::SnapshotId::default();
        self.submit(BACKUP, Request::ReadSnapshot { snapshot, offset: 0, len: REGION as u32 });
    }

    fn start_backup(&mut self) {
        for _ in 0..BACKUP_DEPTH {
            self.read();
        }
    }

    fn start_database(&mut self) {
        self.events.insert((self.now, 0), Event::Commit);
    }

    fn run(&mut self, seconds: u64) -> Outcome {
        let end = self.now + seconds * 1000 * MS;
        let mut commits = vec![0];
        let mut bulk = 0;
        let mut longest_backlog = 0;
        let mut batches = BTreeSet::new();
        while self.now < end {
            while let Some(Submission { link, seq, request, .. }) =
                self.scheduler.pop(Instant(self.now))
            {
                let (time, cache, event) = match request {
                    Request::Write { data, .. } => (
                        data.len() as u64 * 1000 / self.mb_per_second,
                        self.cache,
                        Event::Written(link),
                    ),
                    Request::ReadSnapshot { len, .. } => {
                        (u64::from(len) * 1000 / self.mb_per_second, 0, Event::Read)
                    }
                    _ => (self.flush, 0, Event::Flushed),
                };
                batches.extend((link != DATABASE).then_some(self.now));
                bulk += if link == DATABASE { 0 } else { time };
                self.busy_until = self.busy_until.max(self.now) + time;
                longest_backlog = longest_backlog.max(self.busy_until - self.now);
                let done = self.busy_until.saturating_sub(cache).max(self.now + MS / 10);
                self.events.insert((done, seq), event);
            }
            let timer = self.scheduler.deadline(Instant(self.now)).map(|at| (at.0, u64::MAX));
            let (now, seq) =
                self.events.keys().next().copied().into_iter().chain(timer).min().unwrap();
            self.now = now;
            match self.events.remove(&(now, seq)) {
                Some(Event::Commit) => {
                    self.commit_began = now;
                    self.write(DATABASE);
                }
                Some(Event::Written(link)) => {
                    self.scheduler.answered(Instant(now), link, seq);
                    if link == DATABASE {
                        self.submit(link, Request::Flush)
                    } else {
                        self.write(link)
                    }
                }
                Some(Event::Flushed) => {
                    self.scheduler.answered(Instant(now), DATABASE, seq);
                    commits.push(now - self.commit_began);
                    self.events.insert((now + self.think, 0), Event::Commit);
                }
                Some(Event::Read) => {
                    self.scheduler.answered(Instant(now), BACKUP, seq);
                    self.mover_busy_until = self.mover_busy_until.max(now) + self.mover;
                    self.events.insert((self.mover_busy_until, seq), Event::Consumed);
                }
                Some(Event::Consumed) => self.read(),
                None => {}
            }
        }
        commits.sort_unstable();
        let commit_p99 = commits[commits.len() * 99 / 100];
        Outcome {
            share: bulk / (seconds * 10 * MS),
            commits_per_second: commits.len() as u64 / seconds,
            commit_mean: commits.iter().sum::<u64>() / commits.len() as u64,
            commit_p99,
            longest_backlog,
            batches: batches.len() as f64 / commits.len() as f64,
        }
    }
}

#[test]
fn writers_alone_fill_the_disk_with_a_short_queue() {
    for mb_per_second in [30, 3000] {
        let mut pool = Pool::new(mb_per_second, 20 * MS);
        pool.start_writers(10);
        let outcome = pool.run(10);
        assert!(outcome.share >= 99 && outcome.longest_backlog < 250 * MS, "{outcome:?}");
    }
}

#[test]
fn commits_stay_fast_and_bulk_work_keeps_most_of_the_disk() {
    let mut missed = Vec::new();
    for (mb_per_second, cache) in [(400, 20 * MS), (150, 200 * MS), (150, 0), (60, 20 * MS)] {
        for (think, database_first) in [(0, true), (0, false), (50 * MS, true), (50 * MS, false)] {
            let mut pool = Pool { think, ..Pool::new(mb_per_second, cache) };
            if database_first {
                pool.start_database()
            } else {
                pool.start_writers(2)
            }
            pool.run(3);
            if database_first {
                pool.start_writers(2)
            } else {
                pool.start_database()
            }
            pool.run(4);
            let outcome = pool.run(60);
            if outcome.share < 70 || outcome.commit_p99 > 5 * pool.flush {
                missed
                    .push(format!("{mb_per_second} {cache} {think} {database_first} {outcome:?}"));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn bulk_work_is_not_blamed_for_a_disk_that_has_become_slower() {
    let mut pool = Pool::new(400, 20 * MS);
    pool.start_database();
    pool.start_writers(8);
    pool.run(5);
    pool.flush *= 5;
    pool.run(10);
    let outcome = pool.run(20);
    assert!(outcome.share >= 65, "{outcome:?}");
}

#[test]
fn frequent_commits_keep_most_of_their_rate_beside_resyncs() {
    for mb_per_second in [400, 1000, 3000] {
        for flush in [MS / 10, MS / 2, 2 * MS] {
            let mut pool = Pool { flush, background: true, ..Pool::new(mb_per_second, 0) };
            pool.start_database();
            let alone = pool.run(1).commits_per_second;
            pool.start_writers(5);
            let outcome = pool.run(5);
            let case = format!("{mb_per_second} {flush} {alone} {outcome:?}");
            // The aim is two thirds, but the slowest disk needs a part of each pause to drain.
            assert!(outcome.commits_per_second * 100 >= alone * 55, "{case}");
            assert!(outcome.share >= 25, "{case}");
        }
    }
}

#[test]
fn only_its_link_limits_a_resync_while_there_is_time_to_spare() {
    for think in [MS, 20 * MS, 1000 * MS] {
        // The link carries 1,000 MiB/s.
        let disk = Pool::new(3000, 0);
        let mut pool = Pool { flush: MS / 10, mover: MS, think, background: true, ..disk };
        pool.start_backup();
        let alone = pool.run(30).share;
        pool.start_database();
        let outcome = pool.run(30);
        assert!(outcome.share * 100 >= alone * 95, "{think} {alone} {outcome:?}");
    }
}

#[test]
fn a_resync_gets_the_whole_disk_when_the_commits_end() {
    let mut pool = Pool { flush: MS / 10, background: true, ..Pool::new(20_000, 0) };
    pool.start_database();
    pool.start_writers(5);
    assert!(pool.run(2).share < 90);
    pool.think = 3_600_000 * MS;
    pool.run(3);
    let outcome = pool.run(1);
    assert!(outcome.share >= 99, "{outcome:?}");
}

#[test]
fn paced_work_starts_once_per_commit() {
    let mut pool = Pool::new(150, 200 * MS);
    pool.start_database();
    pool.start_writers(2);
    pool.run(5);
    let outcome = pool.run(10);
    assert!(outcome.batches < 1.2 && outcome.share >= 70, "{outcome:?}");
}

#[test]
fn a_backup_keeps_most_of_its_rate_beside_commits() {
    // The disk's MB/s, its flush, and the mover's time for each MiB.
    let hardware = [
        (3000, MS / 10, MS),
        (500, MS / 2, 8 * MS),
        (500, 2 * MS, 8 * MS),
        (500, 2 * MS, 0),
        (150, 8 * MS, 8 * MS),
        (150, 8 * MS, 0),
    ];
    for (mb_per_second, flush, mover) in hardware {
        let mut idle = Pool { mover, ..Pool::new(mb_per_second, 0) };
        idle.start_backup();
        let alone = idle.run(5).share;
        for (think, least_percent) in [(1000 * MS, 80), (20 * MS, 60)] {
            let mut pool = Pool { flush, mover, think, ..Pool::new(mb_per_second, 0) };
            pool.start_database();
            pool.run(10);
            pool.start_backup();
            let outcome = pool.run(60);
            let case = format!("{mb_per_second} {flush} {mover} {think} {alone} {outcome:?}");
            assert!(outcome.share * 100 >= alone * least_percent, "{case}");
            assert!(outcome.commit_mean <= flush * 38 / 10, "{case}");
        }
    }
}
