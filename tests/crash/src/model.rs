//! The model: the data and metadata that a pool is allowed to contain after a crash at this moment.

use crate::catalog::Catalogs;
use crate::observed::Observed;
use kit::Rng;
use kit::content::{BLOCK, Block, Content, SECTORS};
use std::collections::BTreeMap;
use std::ops::Range;
use store::SessionId;
use types::{Epoch, Era, EraStamp, SnapshotId};
use wire::{Reply, WireError};

/// The era in which a clone gets its content.
const CLONED: EraStamp = EraStamp { epoch: Epoch(0), era: Era(1) };

/// The progress of a replica's creation or deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifecycle {
    /// Its creation was requested.
    Creating,
    /// Its creation was acknowledged.
    Live,
    /// Its deletion was requested.
    Deleting,
    /// Its deletion was acknowledged.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotState {
    Requested,
    Taken,
    Dropping,
}

/// A snapshot that may exist.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) id: SnapshotId,
    pub(crate) state: SnapshotState,
    /// The model of the volume's blocks when the snapshot was requested.
    pub(crate) blocks: Vec<Block>,
}

/// A volume with one replica.
pub struct Volume {
    /// Its number; see [`kit::ids`].
    pub n: u8,
    /// The number that its sectors carry: that of the first volume in its line of clones.
    pub origin: u8,
    /// The highest write number that it inherited as a clone.
    inherited: u64,
    /// Its blocks if the pending revert has happened.
    pub reverted: Option<Vec<Block>>,
    pub lifecycle: Lifecycle,
    /// Its blocks, including those of a pending expansion.
    pub blocks: Vec<Block>,
    /// The acknowledged size in blocks.
    pub size: usize,
    /// The hot block ranges, which receive most writes.
    pub windows: Vec<Range<usize>>,
    /// The highest epoch for which a seal was requested.
    pub epoch: u64,
    /// The highest epoch for which a seal was acknowledged.
    pub sealed_epoch: u64,
    /// The era of the next write.
    pub era: u32,
    /// The session of its engine.
    pub session: Option<SessionId>,
    /// The content at the time each era's close was requested; `None` for blocks where it is
    /// uncertain.
    pub closed: BTreeMap<EraStamp, Vec<Option<Content>>>,
    /// The last era whose close was acknowledged.
    pub surely_closed: EraStamp,
    /// By region, the acknowledged write-intent records that were set without a write.
    pub marked: BTreeMap<u32, EraStamp>,
    /// A write began after the last acknowledged clean close.
    pub maybe_used: bool,
    /// A write was acknowledged, and no clean close was requested since.
    pub surely_used: bool,
    /// Snapshots that may exist.
    pub snapshots: Vec<Snapshot>,
    /// A snapshot is being taken, and writes must wait for its reply.
    pub snapshotting: bool,
}

impl Volume {
    /// A new volume of `count` blocks.
    #[must_use]
    pub fn new(n: u8, count: usize, rng: &mut Rng) -> Self {
        let zeros = vec![Some([0; SECTORS]); count];
        Self {
            n,
            origin: n,
            inherited: 0,
            reverted: None,
            lifecycle: Lifecycle::Creating,
            blocks: vec![Block::default(); count],
            size: count,
            windows: windows(count, rng),
            epoch: 0,
            sealed_epoch: 0,
            era: 1,
            session: None,
            closed: BTreeMap::from([(EraStamp::default(), zeros)]),
            surely_closed: EraStamp::default(),
            marked: BTreeMap::new(),
            maybe_used: false,
            surely_used: false,
            snapshots: Vec::new(),
            snapshotting: false,
        }
    }

    /// Turns a new volume into a clone with these blocks.
    pub(crate) fn inheriting(self, origin: u8, blocks: Vec<Block>) -> Self {
        let inherited = blocks.iter().flat_map(|block| block.flushed).max().unwrap_or(0);
        let closed = [(CLONED, blocks.iter().map(|block| Some(block.flushed)).collect())].into();
        Self { origin, inherited, closed, blocks, ..self }
    }

    pub(crate) fn end_revert(&mut self) {
        self.blocks = self.reverted.take().unwrap_or_default();
    }

    /// The content of each block, where it is known.
    #[must_use]
    pub fn present(&self) -> Vec<Option<Content>> {
        let known = |block: &Block| block.later.last().is_none_or(|(.., acked)| *acked);
        self.blocks.iter().map(|block| known(block).then(|| block.present())).collect()
    }

    /// The last acknowledged write of each block.
    #[must_use]
    pub fn acked(&self) -> Vec<u64> {
        self.blocks.iter().map(Block::acked).collect()
    }

    /// Records the reply to the write or zeroing `id` of these blocks.
    pub(crate) fn write_answered(&mut self, blocks: Range<usize>, id: u64, reply: &Reply) {
        for block in &mut self.blocks[blocks] {
            block.busy = false;
            let at = block.later.iter().rposition(|(of, ..)| *of == id);
            match (reply, at) {
                (Reply::Done, Some(at)) => {
                    block.later[at].2 = true;
                    self.surely_used |= block.later[at].1 != 0;
                }
                (Reply::Failed(WireError::NoSpace), Some(at)) => {
                    block.later.remove(at);
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Records an acknowledged write-intent record without a write.
    pub fn marked(&mut self, region: u32, stamp: EraStamp) {
        let known = self.marked.entry(region).or_default();
        *known = (*known).max(stamp);
    }

    /// Whether a write is in flight.
    #[must_use]
    pub fn busy(&self) -> bool {
        self.blocks.iter().any(|block| block.busy)
    }
}

/// Hot ranges at extent and region boundaries, at both ends of the volume, and at one random
/// position.
fn windows(count: usize, rng: &mut Rng) -> Vec<Range<usize>> {
    const LENGTH: usize = 12;
    let edges = [0, 16, 64, 256, count];
    let mut starts: Vec<usize> = edges.iter().map(|edge| edge.saturating_sub(6)).collect();
    starts.push(rng.index(count - LENGTH));
    starts.iter().map(|at| (*at).min(count - LENGTH)).map(|at| at..at + LENGTH).collect()
}

/// All volumes that were ever created.
#[derive(Default)]
pub struct Model {
    /// Includes deleted volumes, which must not reappear.
    pub volumes: Vec<Volume>,
    pub catalogs: Catalogs,
    /// The pool's size in bytes after the last acknowledged growth.
    pub pool_size: u64,
    /// The era of each write, indexed by its number minus one.
    stamps: Vec<EraStamp>,
    snapshots: u64,
    pub reverts: u64,
    pub rebuilds: u64,
}

impl Model {
    /// Numbers a new write in the era `stamp`.
    pub fn number(&mut self, stamp: EraStamp) -> u64 {
        self.stamps.push(stamp);
        self.stamps.len() as u64
    }

    pub(crate) fn count_rebuild(&mut self) {
        self.rebuilds += 1;
    }

    /// The number of a new snapshot.
    pub fn next_snapshot(&mut self) -> u64 {
        self.snapshots += 1;
        self.snapshots
    }

    /// Volume `at` is about to get these blocks, and keeps its size.
    pub(crate) fn begin_revert(&mut self, at: usize, mut blocks: Vec<Block>) {
        let volume = &mut self.volumes[at];
        blocks.resize_with(volume.blocks.len(), Block::default);
        (volume.reverted, volume.maybe_used) = (Some(blocks), true);
        self.reverts += 1;
    }

    /// The era in which `volume` got write `number`.
    #[must_use]
    pub fn stamp(&self, volume: &Volume, number: u64) -> Option<EraStamp> {
        if (1..=volume.inherited).contains(&number) {
            return Some(CLONED);
        }
        self.stamps.get(usize::try_from(number).ok()?.checked_sub(1)?).copied()
    }

    /// Volume `n`.
    ///
    /// # Panics
    /// If the volume was never created.
    pub fn volume(&mut self, n: u8) -> &mut Volume {
        match self.volumes.iter_mut().find(|volume| volume.n == n) {
            Some(volume) => volume,
            None => panic!("volume {n} was never created"),
        }
    }

    /// Adopts the state that was found after a power cut. All of it is now durable.
    pub fn adopt(&mut self, found: &Observed) {
        for volume in &mut self.volumes {
            volume.session = None;
            volume.era = 1;
            let Some(seen) = found.volumes.iter().find(|seen| seen.n == volume.n) else {
                volume.lifecycle = Lifecycle::Gone;
                continue;
            };
            volume.lifecycle = Lifecycle::Live;
            volume.size = (seen.info.size / BLOCK) as usize;
            volume.blocks.resize_with(volume.size, Block::default);
            for (block, content) in volume.blocks.iter_mut().zip(&seen.content) {
                *block = Block { flushed: *content, ..Block::default() };
            }
            for content in volume.closed.values_mut() {
                content.resize(volume.size, Some([0; SECTORS]));
            }
            volume.sealed_epoch = seen.sealed.0;
            volume.surely_closed = seen.info.last_closed;
            (volume.maybe_used, volume.surely_used) = (!seen.info.clean, !seen.info.clean);
            volume.keep_snapshots(&seen.snapshots);
        }
    }

    /// Records a process crash. Sessions are gone, and unacknowledged writes may or may not have
    /// happened.
    pub fn killed(&mut self) {
        for volume in &mut self.volumes {
            volume.session = None;
            volume.era = 1;
            volume.snapshotting = false;
            for block in &mut volume.blocks {
                block.busy = false;
            }
        }
    }
}
