//! Takes checkpoints while the pool is in use. Before the log is full, the checkpoint of the other
//! metadata area is brought up to date, and that area becomes active with an empty log.
//!
//! ```text
//! reserve a generation ──▶ write checkpoint ──▶ sync ──▶ switch to the new area
//! (all superblocks)        (the log goes to both areas)  (all superblocks)
//! ```
//!
//! The generation is reserved first, so that blocks of an interrupted checkpoint can never be
//! mistaken for blocks of a later one.
//!
//! A pool gains [`PoolFeature::RedundantJournal`] by a checkpoint in the new format. The flag is set
//! by the switch, so each superblock has the format of the area that it points to.

use super::areas::{Areas, CheckpointWriter};
use super::log::Log;
use crate::api::{Output, PoolFeature};
use crate::error::StoreError;
use crate::format::layout::{Area, Generation, Layout};
use crate::format::redundancy::AreaFormat;
use crate::format::superblock::{REDUNDANT_JOURNAL, Shutdown, Superblock};
use crate::pool::io::{InFlight, Io};
use crate::pool::sync::{SyncWake, Syncs};
use crate::state::PoolState;

const _: () = assert!(PoolFeature::RedundantJournal as u64 == REDUNDANT_JOURNAL);

/// Bytes per write. All other I/O waits while they are encoded, for less than a millisecond.
const CHUNK: u64 = 128 << 10;
/// Maximum number of writes in flight.
const WRITES: u32 = 4;

#[derive(Debug)]
enum Stage {
    Idle,
    /// Writing superblock `copy` with a higher reserved generation.
    Reserve {
        copy: usize,
    },
    /// Writing superblock `copy` with a larger size, a new feature, or the shutdown.
    Update {
        copy: usize,
    },
    /// Writing the checkpoint.
    Body {
        writer: Box<CheckpointWriter>,
        writes: u32,
    },
    /// Waiting for a sync.
    Sync,
    /// Writing superblock `copy`, which points to the new area.
    Switch {
        copy: usize,
    },
}

/// The only writer of an open pool's superblocks.
#[derive(Debug)]
pub(super) struct Checkpointer {
    superblock: Superblock,
    stage: Stage,
    /// The layout to change to after the checkpoint in progress.
    growth: Option<Layout>,
    /// The shutdown to record after the checkpoint in progress.
    shutdown: Option<Shutdown>,
    /// The administrative operations that wait for the flag of a feature.
    enabling: Vec<(u64, PoolFeature)>,
    /// The flags that are durable in all superblocks.
    features: u64,
    /// The format of the checkpoint in progress, or else of the active area.
    format: AreaFormat,
    /// A checkpoint has to begin, however short the log is.
    is_requested: bool,
    completed: u64,
    written_bytes: u64,
}

impl Checkpointer {
    pub(super) fn new(superblock: Superblock) -> Self {
        Self {
            superblock,
            stage: Stage::Idle,
            growth: None,
            shutdown: None,
            enabling: Vec::new(),
            features: superblock.features,
            format: superblock.area_format(),
            is_requested: false,
            completed: 0,
            written_bytes: 0,
        }
    }

    pub(super) fn grow(&mut self, layout: Layout) {
        self.growth = Some(layout);
    }

    pub(super) fn enable(&mut self, op: u64, feature: PoolFeature, out: &mut Vec<Output>) {
        if self.has_feature(feature) {
            out.push(Output::AdminDone { op, result: Ok(()) });
        } else {
            self.enabling.push((op, feature));
        }
    }

    /// Requests a checkpoint, which rewrites the superblocks and replaces the log.
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.stage, Stage::Idle)
    }

    fn is_enabling(&self, feature: PoolFeature) -> bool {
        self.enabling.iter().any(|(_, wanted)| *wanted == feature)
    }

    /// The requested flags that need nothing but an update of the superblocks.
    fn flags_to_set(&self) -> u64 {
        let wanted = self.enabling.iter().fold(0, |flags, (_, feature)| flags | *feature as u64);
        wanted & !REDUNDANT_JOURNAL
    }

    /// All superblocks have been written. Answers the operations whose flags they have.
    fn superblocks_durable(&mut self, out: &mut Vec<Output>) {
        self.stage = Stage::Idle;
        self.features = self.superblock.features;
        for (op, feature) in std::mem::take(&mut self.enabling) {
            self.enable(op, feature, out);
        }
    }

    pub(super) fn has_feature(&self, feature: PoolFeature) -> bool {
        self.features & feature as u64 != 0
    }

    /// Fails the waiting operations, because the pool has failed.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        for (op, _) in self.enabling.drain(..) {
            out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
        }
    }

    pub(super) fn shut_down(&mut self, shutdown: Shutdown) {
        self.shutdown = Some(shutdown);
    }

    /// Whether the shutdown is durable in all superblocks.
    pub(super) fn is_shut_down(&self) -> bool {
        self.superblock.shutdown != Shutdown::Unclean && !matches!(self.stage, Stage::Update { .. })
    }

    /// Bytes of checkpoints and superblocks since the pool was opened.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    pub(super) fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Checkpoints since the pool was opened.
    pub(super) fn completed(&self) -> u64 {
        self.completed
    }

    /// Starts a checkpoint if one is due, or continues writing the current one.
    #[inline]
    pub(super) fn pump(
        &mut self,
        log: &Log,
        areas: &mut Areas,
        syncs: &mut Syncs,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        match self.stage {
            Stage::Idle
                if self.growth.is_some() || self.shutdown.is_some() || self.flags_to_set() != 0 =>
            {
                self.superblock.features |= self.flags_to_set();
                if let Some(shutdown) = self.shutdown.take() {
                    self.superblock.shutdown = shutdown;
                }
                self.superblock.sequence += 1;
                if let Some(layout) = self.growth.take() {
                    self.superblock.layout = layout;
                }
                self.stage = Stage::Update { copy: 0 };
                out.push(self.write_superblock(0, ios));
            }
            Stage::Idle
                if log.needs_checkpoint()
                    || self.is_requested
                    || areas.is_damaged()
                    || !self.enabling.is_empty() =>
            {
                self.is_requested = false;
                if self.is_enabling(PoolFeature::RedundantJournal) {
                    self.format = AreaFormat::Redundant;
                }
                self.superblock.sequence += 1;
                self.superblock.reserved.0 += 1;
                self.stage = Stage::Reserve { copy: 0 };
                out.push(self.write_superblock(0, ios));
            }
            Stage::Body { ref mut writer, ref mut writes } if *writes < WRITES => {
                if let Some((offset, data)) = writer.next_write(CHUNK) {
                    self.written_bytes += data.len() as u64;
                    *writes += 1;
                    out.push(ios.write(Io::Checkpoint, offset, data));
                } else if *writes == 0 {
                    areas.end(writer);
                    self.stage = Stage::Sync;
                    syncs.wait(SyncWake::Checkpoint);
                }
            }
            _ => {}
        }
    }

    fn write_superblock(&mut self, copy: usize, ios: &mut InFlight) -> Output {
        self.written_bytes += types::BLOCK;
        ios.write_durably(
            Io::Superblock,
            self.superblock.layout.superblocks()[copy],
            self.superblock.encode(),
        )
    }

    fn next_area(&self) -> (Area, Generation) {
        (self.superblock.area.other(), self.superblock.reserved)
    }

    pub(super) fn superblock_written(
        &mut self,
        state: &mut PoolState,
        areas: &mut Areas,
        log: &mut Log,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        match &mut self.stage {
            Stage::Reserve { copy } | Stage::Switch { copy } | Stage::Update { copy }
                if *copy + 1 < self.superblock.layout.superblocks().len() =>
            {
                *copy += 1;
                let copy = *copy;
                out.push(self.write_superblock(copy, ios));
            }
            Stage::Reserve { .. } => {
                let (area, generation) = self.next_area();
                let writer = areas.begin(state, log.begin_second(area, generation, self.format));
                self.stage = Stage::Body { writer: Box::new(writer), writes: 0 };
            }
            Stage::Update { .. } => {
                state.grow(self.superblock.layout);
                self.superblocks_durable(out);
            }
            Stage::Switch { .. } => {
                self.completed += 1;
                log.switch();
                self.superblocks_durable(out);
            }
            _ => {}
        }
    }

    pub(super) fn body_written(&mut self) {
        if let Stage::Body { writes, .. } = &mut self.stage {
            *writes -= 1;
        }
    }

    pub(super) fn body_synced(&mut self, ios: &mut InFlight) -> Output {
        (self.superblock.area, self.superblock.generation) = self.next_area();
        if self.format == AreaFormat::Redundant {
            self.superblock.features |= REDUNDANT_JOURNAL;
        }
        self.superblock.sequence += 1;
        self.stage = Stage::Switch { copy: 0 };
        self.write_superblock(0, ios)
    }
}
