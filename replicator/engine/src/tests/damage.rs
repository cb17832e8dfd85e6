//! How the in-memory replica finds and repairs bad blocks. Its versions share a block if they have the same
//! value there, and it is intact in both.

use super::replica::SessionKey;
use super::replica::{LOST, Replica, payload};
use core::ops::Range;
use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use types::Instant;
use types::{BLOCK, REGION, SnapshotId, crc32c};
use wire::Request;
use wire::{Block, Digest, Reply, WireError};

fn digest(value: u64) -> Digest {
    match value {
        0 => Digest::ZEROS,
        _ => Digest { crc: crc32c(payload(value, 1).as_slice()), hash: value },
    }
}

fn region_of(block: u64) -> u32 {
    (block * BLOCK / REGION) as u32
}

/// A disk that is slow to report its unreadable blocks, as the store presents it (decision 122).
#[derive(Clone, Debug, Default)]
pub(super) struct SlowErrors {
    /// The time of one failed read. With zero, nothing of this applies.
    pub(super) delay: Duration,
    /// Whether the disk serves nothing else meanwhile.
    pub(super) stalls_disk: bool,
    /// The blocks that have been found, with the time from which their reads fail at once.
    known: BTreeMap<u64, Instant>,
    pub(super) suspects: BTreeSet<u32>,
}

impl Replica {
    /// The unreadable blocks that `request` reads.
    fn bad_sectors_in(&self, request: &Request) -> Vec<u64> {
        let (offset, len) = match *request {
            _ if self.slow_errors.delay.is_zero() => return Vec::new(),
            Request::Read { offset, len } | Request::Check { offset, len, .. } => {
                (offset, len.into())
            }
            Request::Hash { offset, len } => (offset, len),
            _ => return Vec::new(),
        };
        self.unreadable.range(offset / BLOCK..(offset + len) / BLOCK).copied().collect()
    }

    /// Returns the time that bad sectors add to `request`. The store reads each of them twice.
    pub(super) fn read_begins(&mut self, request: &Request) -> Duration {
        if let Request::Check { offset, .. } = request {
            self.slow_errors.suspects.remove(&region_of(offset / BLOCK));
        }
        let begins = self.busy_until;
        let mut ends = begins;
        for block in self.bad_sectors_in(request) {
            let found = ends.after(2 * self.slow_errors.delay);
            ends = ends.max(*self.slow_errors.known.entry(block).or_insert(found));
        }
        if self.slow_errors.stalls_disk {
            self.busy_until = ends;
        }
        ends.since(begins)
    }

    pub(super) fn read_ended(&mut self, session: SessionKey, request: &Request) {
        if !matches!(request, Request::Check { .. }) || !self.sessions.contains_key(&session) {
            let regions = self.bad_sectors_in(request).into_iter().map(region_of);
            self.slow_errors.suspects.extend(regions);
        }
    }

    /// The value of a block of a snapshot, or of the head.
    pub(super) fn value_in(&self, snapshot: Option<SnapshotId>, block: u64) -> u64 {
        match snapshot {
            None => self.value(block),
            Some(snapshot) => {
                self.held(snapshot).and_then(|held| held.values.get(&block)).copied().unwrap_or(0)
            }
        }
    }

    fn is_rotten(&self, snapshot: Option<SnapshotId>, block: u64) -> bool {
        match snapshot {
            None => self.rotten.contains(&block),
            Some(snapshot) => self.rotten_in_snapshots.contains(&(snapshot, block)),
        }
    }

    /// The error for reading these blocks, if any.
    pub(super) fn damage(
        &self,
        snapshot: Option<SnapshotId>,
        mut blocks: Range<u64>,
    ) -> Option<WireError> {
        if snapshot.is_none() && self.unreadable.range(blocks.clone()).next().is_some() {
            return Some(WireError::Disk { errno: 5 });
        }
        let bad = blocks.find(|block| {
            self.is_rotten(snapshot, *block) || self.value_in(snapshot, *block) == LOST
        });
        bad.map(|block| WireError::Checksum { offset: block * BLOCK })
    }

    fn state(&self, snapshot: Option<SnapshotId>, block: u64) -> Block {
        let value = self.value_in(snapshot, block);
        if value == LOST {
            Block::Lost
        } else if self.damage(snapshot, block..block + 1).is_some() {
            let is_known = !self.without_checksum.contains(&block);
            Block::Damaged { expected: is_known.then_some(digest(value).crc) }
        } else if snapshot.is_none() && self.unverified.contains(&region_of(block)) {
            Block::Unverified(digest(value))
        } else {
            Block::Verified(digest(value))
        }
    }

    pub(super) fn check(
        &mut self,
        snapshot: Option<SnapshotId>,
        base: Option<SnapshotId>,
        blocks: Range<u64>,
        trust: bool,
    ) -> Reply {
        if [snapshot, base].into_iter().flatten().any(|id| self.held(id).is_none()) {
            return Reply::Failed(WireError::NoSnapshot);
        }
        if trust {
            self.unverified.remove(&region_of(blocks.start));
        }
        let state = |block| {
            let in_base =
                base.map_or(Block::Verified(Digest::ZEROS), |base| self.state(Some(base), block));
            match self.state(snapshot, block) {
                found @ Block::Verified(_) if found == in_base => Block::Shared,
                found => found,
            }
        };
        let states: Vec<Block> = blocks.map(state).collect();
        let all_shared = states.iter().all(|state| *state == Block::Shared);
        Reply::Blocks(if all_shared { Vec::new() } else { states })
    }

    /// Only the head can be unverified here.
    pub(super) fn repair_checksum(
        &mut self,
        snapshot: Option<SnapshotId>,
        block: u64,
        crc: u32,
    ) -> Reply {
        if matches!(self.state(snapshot, block), Block::Unverified(found) if found.crc != crc) {
            self.blocks.insert(block, (LOST, LOST));
        }
        Reply::Done
    }

    pub(super) fn repair(&mut self, snapshot: Option<SnapshotId>, block: u64, value: u64) -> Reply {
        match self.state(snapshot, block) {
            Block::Verified(_) => return Reply::Done,
            Block::Damaged { expected: Some(crc) } if crc != digest(value).crc => {
                return Reply::Failed(WireError::Checksum { offset: block * BLOCK });
            }
            _ => {}
        }
        if let Some(snapshot) = snapshot {
            self.rotten_in_snapshots.remove(&(snapshot, block));
            for (_, held) in self.snapshots.iter_mut().filter(|(id, _)| *id == snapshot) {
                held.values.insert(block, value);
            }
        } else {
            self.rotten.remove(&block);
            self.unreadable.remove(&block);
            self.blocks.entry(block).or_default().0 = value;
        }
        Reply::Done
    }
}
