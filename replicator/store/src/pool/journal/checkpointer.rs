//! Takes checkpoints while the pool is in use. When the log is half full, the state is written to
//! the other metadata area.
//!
//! ```text
//! reserve a generation ──▶ write checkpoint ──▶ sync ──▶ switch to the new area
//! (all superblocks)        (the log goes to both areas)  (all superblocks)
//! ```
//!
//! The generation is reserved first, so that blocks of an interrupted checkpoint can never be
//! mistaken for blocks of a later one. The state is encoded in a single step, which takes about 10
//! ms per million extents.

use types::Buf;

use super::log::Log;
use crate::api::Output;
use crate::format::layout::{Area, Generation};
use crate::format::superblock::Superblock;
use crate::pool::io::{InFlight, Io};
use crate::pool::sync::{SyncWake, Syncs};
use crate::state::PoolState;

/// Bytes per write.
const CHUNK: usize = 1 << 20;
/// Maximum number of writes in flight.
const WRITES: u32 = 4;

#[derive(Debug)]
enum Stage {
    Idle,
    /// Writing superblock `copy` with a higher reserved generation.
    Reserve {
        copy: usize,
    },
    /// Writing the checkpoint.
    Body {
        data: Buf,
        done: usize,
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
    completed: u64,
}

impl Checkpointer {
    pub(super) fn new(superblock: Superblock) -> Self {
        Self { superblock, stage: Stage::Idle, completed: 0 }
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
        syncs: &mut Syncs,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        match &mut self.stage {
            Stage::Idle if log.is_half_full() => {
                self.superblock.sequence += 1;
                self.superblock.reserved.0 += 1;
                self.stage = Stage::Reserve { copy: 0 };
                out.push(self.write_superblock(0, ios));
            }
            Stage::Body { data, done, writes } => {
                let start = self.superblock.layout.area(self.superblock.area.other());
                while *writes < WRITES && *done < data.len() {
                    let end = (*done + CHUNK).min(data.len());
                    out.push(ios.write(
                        Io::Checkpoint,
                        start + *done as u64,
                        data.slice(*done..end),
                    ));
                    *writes += 1;
                    *done = end;
                }
                if *writes == 0 {
                    self.stage = Stage::Sync;
                    syncs.wait(SyncWake::Checkpoint);
                }
            }
            _ => {}
        }
    }

    fn write_superblock(&self, copy: usize, ios: &mut InFlight) -> Output {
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
        state: &PoolState,
        log: &mut Log,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        match &mut self.stage {
            Stage::Reserve { copy } | Stage::Switch { copy }
                if *copy + 1 < self.superblock.layout.superblocks().len() =>
            {
                *copy += 1;
                let copy = *copy;
                out.push(self.write_superblock(copy, ios));
            }
            Stage::Reserve { .. } => {
                let (area, generation) = self.next_area();
                let data = state.checkpoint(generation, log.begin_second(area, generation));
                self.stage = Stage::Body { data, done: 0, writes: 0 };
            }
            Stage::Switch { .. } => {
                self.stage = Stage::Idle;
                self.completed += 1;
                log.switch();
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
        self.superblock.sequence += 1;
        self.stage = Stage::Switch { copy: 0 };
        self.write_superblock(0, ios)
    }
}
