//! The clean shutdown of a pool, after which all its checksums are trusted
//! (docs/internals/decisions/repair.md).
//!
//! ```text
//! close all sessions ──▶ their I/O ends ──▶ checksum write-out and sync ──▶ superblocks ──▶ answer
//! ```

use super::sessions::Sessions;
use crate::api::Output;
use crate::pool::{Pool, Waiter};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Serving,
    Draining,
    Writing,
}

#[derive(Debug, Default)]
pub(super) struct ShutdownProgress {
    stage: Stage,
    /// The administrative operations that wait for it.
    ops: Vec<u64>,
}

impl ShutdownProgress {
    /// Whether sessions have to be refused.
    pub(super) fn has_begun(&self) -> bool {
        self.stage != Stage::Serving
    }

    pub(super) fn begin(&mut self, sessions: &mut Sessions, op: u64, out: &mut Vec<Output>) {
        self.ops.push(op);
        if !self.has_begun() {
            self.stage = Stage::Draining;
            sessions.close_all(out);
        }
    }

    #[inline]
    pub(super) fn pump(&mut self, pool: &mut Pool, sessions: &Sessions, out: &mut Vec<Output>) {
        match self.stage {
            Stage::Draining if !sessions.has_io() => {
                self.stage = Stage::Writing;
                pool.write_out_all(Waiter::Shutdown);
            }
            Stage::Writing if pool.journal().is_shut_down() => {
                out.extend(self.ops.drain(..).map(|op| Output::AdminDone { op, result: Ok(()) }));
            }
            _ => {}
        }
    }
}
