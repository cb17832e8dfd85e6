//! Checks the history of each block. A 4 KiB block is modelled as one register, or as eight (one
//! per sector) once it has had a partial write.
//!
//! Checked for every client read, for the in-sync replicas whenever a write is acknowledged, and at
//! the end of the run:
//! - The value comes from a write to that block, and the write had started.
//! - The value is not older than a write that was acknowledged before the read started. Concurrent
//!   writes may take effect in either order.
//! - An unacknowledged write may take effect late, but not after a later epoch was activated. From
//!   then on, the value that a read returns must not change.
//! - After every in-sync replica lost its cache (see `isr`), flushed writes are still there.
//!   Unflushed writes may be lost, but the outcome must not change once it has been read.
//! - Blocks are not torn. Exception: a block with an in-flight or unflushed write when every
//!   replica lost its cache may be torn at 512-byte sectors, as on any disk with a volatile cache.
//!   The rules above then apply to each sector. They also apply per sector to a block with partial
//!   writes.
//! - After an announced loss (see `recovery`), a block may contain any of its earlier values until
//!   it is written again.
//!
//! Not checked: that two reads during one in-flight write agree (no disk guarantees that), and the
//! order of concurrent writes.

mod flushed;
mod unreplicated;

use crate::content::{Content, SECTORS};
use std::collections::{BTreeMap, BTreeSet};
use types::Epoch;

/// Logical time, which orders the events of a run.
pub type Moment = u64;

/// The sector mask of a full block.
const ALL: u8 = u8::MAX;

/// One write to one block.
#[derive(Clone, Debug)]
struct Entry {
    /// Mask of the sectors that the write covers; bit 0 is the first sector.
    sectors: u8,
    /// The write's number, which its data also contain unless it wrote zeros.
    write: u64,
    zeros: bool,
    /// The entry stands for any write up to `write`; see [`Blocks::rewind`].
    any: bool,
    epoch: Epoch,
    invoked: Moment,
    /// The write cannot take effect after this moment.
    ended: Option<Moment>,
    acked: Option<Moment>,
    flushed: bool,
    /// From this moment on, the block is known not to contain this write.
    gone: Option<Moment>,
}

impl Entry {
    fn wrote(&self, value: u64) -> bool {
        if self.any {
            value <= self.write
        } else {
            value == if self.zeros { 0 } else { self.write }
        }
    }

    fn is_whole(&self) -> bool {
        self.sectors == ALL
    }

    fn covers(&self, sector: usize) -> bool {
        self.sectors & 1 << sector != 0
    }
}

#[derive(Clone, Debug, Default)]
struct Block {
    entries: Vec<Entry>,
    /// Reads that started before this moment may find the block torn. It is `Moment::MAX` from a
    /// cache loss until the block is rewritten.
    torn: Moment,
}

/// An in-flight write.
#[derive(Clone, Debug)]
struct Open {
    blocks: core::ops::Range<u32>,
    epoch: Epoch,
}

/// The registers of one volume.
#[derive(Clone, Debug)]
pub struct Blocks {
    now: Moment,
    blocks: BTreeMap<u32, Block>,
    open: BTreeMap<u64, Open>,
    /// Blocks with unflushed writes.
    dirty: BTreeSet<u32>,
    /// The blocks and numbers of acknowledged writes that some members may lack.
    unreplicated: BTreeSet<(u32, u64)>,
    /// Every in-sync replica lost its cache since the last activation.
    lost: bool,
    /// The next epoch continues from a stale replica.
    rewound: bool,
    /// The highest number of any write.
    last_write: u64,
    /// The moment of that loss, if acknowledged writes were unflushed then (R10).
    lost_unflushed_at: Option<Moment>,
    /// When the last FUA write completed. The engine flushes all earlier acknowledged writes with
    /// it.
    forced: Moment,
    /// The newest epoch that was activated.
    newest: Epoch,
    /// In-flight reads, and when each started.
    reading: BTreeMap<u64, Moment>,
}

/// The first entry of every block: a new volume reads as zeros.
const ORIGIN: Entry = Entry {
    sectors: ALL,
    write: 0,
    zeros: true,
    any: false,
    epoch: Epoch(0),
    invoked: 0,
    ended: Some(0),
    acked: Some(0),
    flushed: true,
    gone: None,
};

impl Default for Blocks {
    fn default() -> Self {
        Self {
            now: 1,
            blocks: BTreeMap::new(),
            open: BTreeMap::new(),
            dirty: BTreeSet::new(),
            unreplicated: BTreeSet::new(),
            lost: false,
            rewound: false,
            last_write: 0,
            lost_unflushed_at: None,
            forced: 0,
            newest: Epoch(0),
            reading: BTreeMap::new(),
        }
    }
}

impl Blocks {
    /// Advances logical time and returns it.
    pub fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    fn block(&mut self, index: u32) -> &mut Block {
        let new = || Block { entries: vec![ORIGIN], torn: 0 };
        self.blocks.entry(index).or_insert_with(new)
    }

    /// A write begins. `write` is its number; `sectors` are counted from the beginning of the volume.
    pub fn write_begins(
        &mut self,
        write: u64,
        sectors: core::ops::Range<u32>,
        zeros: bool,
        epoch: Epoch,
    ) {
        let invoked = self.tick();
        self.last_write = self.last_write.max(write);
        let blocks = sectors.start / SECTORS..sectors.end.div_ceil(SECTORS);
        for index in blocks.clone() {
            self.dirty.insert(index);
            let covered = |sector: &u32| sectors.contains(&(index * SECTORS + sector));
            let entry = Entry {
                sectors: (0..SECTORS).filter(covered).fold(0, |mask, sector| mask | 1 << sector),
                write,
                zeros,
                any: false,
                epoch,
                invoked,
                ended: None,
                acked: None,
                flushed: false,
                gone: None,
            };
            self.block(index).entries.push(entry);
        }
        self.open.insert(write, Open { blocks, epoch });
    }

    /// Records the completion of a write; with `fua` it is also durable. If it failed (`acked` is
    /// false) and the engine is still running, it may have taken effect, but cannot do so later.
    pub fn write_ends(&mut self, write: u64, acked: bool, fua: bool) {
        let now = self.tick();
        let Some(open) = self.open.remove(&write) else { return };
        let quiet = self.reading.is_empty();
        if acked && fua {
            self.forced = now;
        }
        for index in open.blocks {
            let block = self.block(index);
            let mut whole = None;
            for entry in block.entries.iter_mut().filter(|entry| entry.write == write) {
                entry.ended = Some(now);
                if acked {
                    entry.acked = Some(now);
                    entry.flushed |= fua;
                    whole = entry.is_whole().then_some(entry.invoked);
                }
            }
            if let Some(invoked) = whole {
                block.torn = block.torn.min(now);
                if fua && quiet {
                    block.drop_before(invoked);
                }
            }
        }
        self.prune();
    }

    /// The engine of the newest epoch has closed all replicas cleanly (R20) or closed an era, so all
    /// acknowledged writes are durable.
    pub fn closed(&mut self) {
        let now = self.tick();
        self.flushed(now);
    }

    /// A flush that began at `began` was acknowledged.
    pub fn flushed(&mut self, began: Moment) {
        let now = self.tick();
        // An in-flight read may still return what the block contained when the read started.
        let oldest = self.reading.values().copied().min().unwrap_or(now);
        let dirty: Vec<u32> = self.dirty.iter().copied().collect();
        for index in dirty {
            let block = self.block(index);
            let mut newest = 0;
            for entry in &mut block.entries {
                if entry.acked.is_some_and(|at| at < began) {
                    entry.flushed = true;
                    if entry.is_whole() && entry.acked.is_some_and(|at| at < oldest) {
                        newest = newest.max(entry.invoked);
                    }
                }
            }
            block.drop_before(newest);
            // What reads observed before the flush is durable now.
            block.entries.retain(|entry| entry.gone.is_none_or(|gone| gone >= began.min(oldest)));
            if block.entries.iter().all(|entry| entry.flushed) {
                self.dirty.remove(&index);
            }
        }
    }

    /// Records the start of a read.
    pub fn read_begins(&mut self, read: u64) {
        let now = self.tick();
        self.reading.insert(read, now);
    }

    /// A read ended without data.
    pub fn read_fails(&mut self, read: u64) {
        self.reading.remove(&read);
    }

    /// Checks what a read returned for block `index`.
    ///
    /// # Errors
    /// Describes the violation if the block cannot contain `found`.
    pub fn read_finds(&mut self, read: u64, index: u32, found: Content) -> Result<(), String> {
        let now = self.tick();
        let began = self.reading.get(&read).copied().unwrap_or(now);
        let block = self.block(index);
        block.check(found, began)?;
        block.learn(found, began);
        Ok(())
    }

    /// Like [`Self::read_finds`], for a read that an earlier epoch may have answered. It says nothing about
    /// what the block contains now.
    ///
    /// # Errors
    /// Describes the violation if the block cannot have contained `found`.
    pub fn late_read_finds(&mut self, read: u64, index: u32, found: Content) -> Result<(), String> {
        let began = self.reading.get(&read).copied().unwrap_or(self.now);
        self.block(index).check(found, began)
    }

    /// Records that all blocks of a read were checked.
    pub fn read_ends(&mut self, read: u64) {
        self.reading.remove(&read);
        self.prune();
    }

    /// Checks what an in-sync replica has on its disk for block `index`.
    ///
    /// # Errors
    /// Describes the violation if the block cannot contain `found`.
    pub fn held(&mut self, index: u32, found: Content) -> Result<(), String> {
        let now = self.tick();
        self.block(index).check(found, now)
    }

    /// Records the activation of `epoch`. In-flight writes of earlier epochs can no longer take
    /// effect. If every replica lost its cache, unflushed writes may be gone.
    pub fn activated(&mut self, epoch: Epoch) {
        let now = self.tick();
        self.newest = self.newest.max(epoch);
        let over: Vec<u64> =
            self.open.iter().filter(|(_, open)| open.epoch < epoch).map(|(id, _)| *id).collect();
        let lost = std::mem::take(&mut self.lost);
        self.lost_unflushed_at = None;
        for write in over {
            let Some(open) = self.open.remove(&write) else { continue };
            for index in open.blocks {
                for entry in self.block(index).entries.iter_mut().filter(|e| e.write == write) {
                    entry.ended = Some(now);
                }
            }
        }
        if std::mem::take(&mut self.rewound) {
            let any = Entry { write: self.last_write, zeros: false, any: true, ..ORIGIN };
            for block in self.blocks.values_mut() {
                *block = Block { entries: vec![any.clone()], torn: Moment::MAX };
            }
        }
        if lost {
            for index in &self.dirty {
                let Some(block) = self.blocks.get_mut(index) else { continue };
                block.torn = Moment::MAX;
                for entry in block.entries.iter_mut().filter(|entry| entry.epoch < epoch) {
                    entry.gone = None;
                    if !entry.flushed {
                        entry.acked = None;
                    }
                }
            }
        }
    }

    /// Records that the next epoch continues from a stale replica, which may lack flushed writes.
    pub fn rewind(&mut self) {
        self.rewound = true;
    }

    /// Records that every in-sync replica lost its cache.
    pub fn lose(&mut self) {
        self.lost = true;
        // If no acknowledged write is lost, the engine continues and resends the in-flight writes.
        for index in self.open.values().flat_map(|open| open.blocks.clone()) {
            if let Some(block) = self.blocks.get_mut(&index) {
                block.torn = Moment::MAX;
            }
        }
        if self.has_unflushed_writes() {
            self.lost_unflushed_at = Some(self.now);
        }
    }

    /// Whether any acknowledged write is unflushed.
    #[must_use]
    pub fn has_unflushed_writes(&self) -> bool {
        self.has_unflushed(self.now)
    }

    /// Whether any write that was acknowledged by `moment` is unflushed.
    fn has_unflushed(&self, moment: Moment) -> bool {
        // Zeros over zeros need not even reach a disk.
        let changed = |block: &&Block| !block.entries.iter().all(|entry| entry.zeros);
        let blocks = self.dirty.iter().filter_map(|index| self.blocks.get(index)).filter(changed);
        let acked = |entry: &Entry| entry.acked.is_some_and(|at| at > self.forced && at <= moment);
        blocks.flat_map(|block| &block.entries).any(|entry| !entry.flushed && acked(entry))
    }

    /// Undoes [`Self::lose`]: a replica turned out to have kept all writes.
    pub fn keep(&mut self) {
        (self.lost, self.lost_unflushed_at) = (false, None);
    }

    /// The newest epoch that was activated.
    #[must_use]
    pub fn newest(&self) -> Epoch {
        self.newest
    }

    /// The epoch of an in-flight write.
    #[must_use]
    pub fn epoch_of(&self, write: u64) -> Option<Epoch> {
        self.open.get(&write).map(|open| open.epoch)
    }

    /// Blocks that were ever written.
    pub fn written(&self) -> impl Iterator<Item = u32> + use<'_> {
        self.blocks.keys().copied()
    }

    /// Whether all writes to `block` are flushed, so that every in-sync replica must keep what it has.
    #[must_use]
    pub fn is_settled(&self, block: u32) -> bool {
        !self.dirty.contains(&block) && !self.is_busy(block) && !self.rewound
    }

    /// Whether `block` has an in-flight write.
    #[must_use]
    pub fn is_busy(&self, block: u32) -> bool {
        self.open.values().any(|open| open.blocks.contains(&block)) || self.is_unreplicated(block)
    }

    /// Whether every in-sync replica lost its cache in this epoch while acknowledged writes were
    /// unflushed. Writes whose acknowledgement was still on the network do not count. Nor do writes
    /// covered by a flush that was acknowledged later, because the replicas had answered it before
    /// the loss.
    #[must_use]
    pub fn lost_unflushed_writes(&self) -> bool {
        self.lost_unflushed_at.is_some_and(|lost| self.has_unflushed(lost))
    }

    /// Periodically drops entries that no in-flight read can need.
    fn prune(&mut self) {
        if !self.now.is_multiple_of(64) {
            return;
        }
        let oldest = self.reading.values().copied().min().unwrap_or(self.now);
        for block in self.blocks.values_mut() {
            if block.entries.len() > 1 {
                block.prune(oldest);
            }
        }
    }
}

impl Block {
    /// Drops entries that ended before `invoked`, when a full-block write that is now durable
    /// started.
    fn drop_before(&mut self, invoked: Moment) {
        if self.entries.len() < 2 {
            return;
        }
        self.entries.retain(|entry| entry.ended.is_none_or(|ended| ended >= invoked));
    }

    /// Drops entries that no read starting at `oldest` or later can return, even after a cache
    /// loss.
    fn prune(&mut self, oldest: Moment) {
        let durable =
            |e: &Entry| e.is_whole() && e.flushed && e.acked.is_some_and(|at| at < oldest);
        let newest = self.entries.iter().filter(|e| durable(e)).map(|e| e.invoked).max();
        if let Some(newest) = newest {
            self.drop_before(newest);
        }
    }

    /// Whether `entry` may be what a read that began at `began` finds in a sector.
    fn possible(&self, entry: &Entry, sector: usize, began: Moment) -> bool {
        if !entry.covers(sector) || entry.gone.is_some_and(|gone| gone < began) {
            return false;
        }
        let Some(ended) = entry.ended else { return true };
        let later =
            |other: &Entry| other.acked.is_some_and(|acked| acked < began) && other.invoked > ended;
        !self.entries.iter().any(|other| other.covers(sector) && later(other))
    }

    fn check(&self, found: Content, began: Moment) -> Result<(), String> {
        let possible = |(sector, value): (usize, u64)| {
            self.entries.iter().any(|e| e.wrote(value) && self.possible(e, sector, began))
        };
        let in_parts = !self.entries.iter().all(Entry::is_whole);
        let fine = match found {
            Content::Whole(value) if !in_parts => possible((0, value)),
            Content::Torn(_) if !in_parts && began >= self.torn => false,
            _ => found.sectors().into_iter().enumerate().all(possible),
        };
        if fine {
            return Ok(());
        }
        let legal =
            |e: &&Entry| (0..SECTORS as usize).any(|sector| self.possible(e, sector, began));
        let legal: Vec<&Entry> = self.entries.iter().filter(legal).collect();
        Err(format!("{found:?} at moment {began}; allowed: {legal:?}; history: {:?}", self.entries))
    }

    /// Records what a read returned. If no write was in flight, the block must keep that value
    /// until the next write.
    fn learn(&mut self, found: Content, began: Moment) {
        if matches!(found, Content::Torn(_)) && began < self.torn {
            return;
        }
        let settled = |e: &Entry| e.ended.is_some_and(|ended| ended < began);
        if !self.entries.iter().all(settled) {
            return;
        }
        let found = found.sectors();
        for entry in &mut self.entries {
            let shows = |sector| entry.covers(sector) && entry.wrote(found[sector]);
            if entry.gone.is_none() && !(0..found.len()).any(shows) {
                entry.gone = Some(began);
            }
        }
    }
}

#[cfg(test)]
mod tests;
