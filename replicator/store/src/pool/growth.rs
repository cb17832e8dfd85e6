//! Grows an open pool (docs/internals/decisions/pool-format.md).
//!
//! ```text
//! read the label ──▶ read the new end ──▶ update the superblocks ──▶ rewrite the label
//! ```
//!
//! The new extents are used only after the update, so a crash leaves a pool of either size with the
//! same content. Opening it repairs the label.

use std::collections::VecDeque;

use types::{BLOCK, Buf, PoolId};

use super::io::{InFlight, Io};
use super::journal::Journal;
use super::space::Space;
use crate::api::Output;
use crate::error::{OpenError, StoreError};
use crate::format::label::{self, LABEL_BYTES};
use crate::format::layout::Layout;
use crate::format::span::Span;

/// A [`crate::Admin::Grow`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct GrowRequest {
    pub(crate) op: u64,
    /// Bytes of the device, a multiple of 4096.
    pub(crate) size: u64,
    pub(crate) preallocated: bool,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle,
    ReadingLabel(Layout),
    ReadingEnd(Layout),
    Superblocks(Layout),
    WritingBackupLabel,
    WritingLabel,
}

/// Why the pool cannot grow. The text is the reason in [`StoreError::CannotGrow`].
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Layout(OpenError),
    #[error("reading an end of the device failed with errno {errno}; check its size")]
    Unreadable { errno: i32 },
    #[error("its partition table now describes other data; remove the other partitions")]
    OtherPartitions,
}

#[derive(Debug)]
pub(crate) struct Growth {
    /// Bytes of a logical sector of the device.
    sector: usize,
    /// The size of the device in bytes, as the label describes it.
    labelled: u64,
    /// The front one is in progress.
    queue: VecDeque<GrowRequest>,
    stage: Stage,
}

impl Growth {
    pub(crate) fn new(size: u64, sector: u32) -> Self {
        Self { sector: sector as usize, labelled: size, queue: VecDeque::new(), stage: Stage::Idle }
    }

    /// The [blocks](label::blocks) of the label, unless the pool is growing.
    pub(super) fn label(&self, pool: PoolId) -> Option<Vec<(u64, Buf)>> {
        self.queue.is_empty().then(|| label::blocks(pool, self.labelled, self.sector))
    }

    pub(super) fn enqueue(&mut self, request: GrowRequest) {
        self.queue.push_back(request);
    }

    /// Starts the next request, or continues after the superblocks have been updated.
    #[inline]
    pub(super) fn pump(
        &mut self,
        journal: &Journal,
        space: &mut Space,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        while let Some(&GrowRequest { size, preallocated, .. }) = self.queue.front() {
            let present = journal.state().layout();
            match self.stage {
                Stage::Idle => match present.resized(size.max(present.size)) {
                    Ok(layout) if layout.extents > present.extents => {
                        self.stage = Stage::ReadingLabel(layout);
                        out.push(
                            ios.read(Io::GrowthRead, Span { offset: 0, len: LABEL_BYTES as u64 }),
                        );
                    }
                    // The new size adds no extent.
                    Ok(_) => self.finish(Ok(()), out),
                    Err(error) => self.finish(Err(Refusal::Layout(error)), out),
                },
                Stage::Superblocks(layout) if layout == *present => {
                    space.grow(layout, preallocated);
                    self.labelled = size;
                    self.stage = Stage::WritingBackupLabel;
                    let [_, backup] = label::encode(journal.pool(), size, self.sector);
                    out.push(ios.write_durably(Io::Label, size - LABEL_BYTES as u64, backup));
                }
                _ => return,
            }
        }
    }

    /// A read or a write of this module ended. Only a read has data or an errno.
    pub(super) fn io_ended(
        &mut self,
        done: Result<Option<Buf>, i32>,
        journal: &mut Journal,
        ios: &mut InFlight,
        out: &mut Vec<Output>,
    ) {
        let Some(&GrowRequest { size, .. }) = self.queue.front() else { return };
        match (self.stage, done) {
            (_, Err(errno)) => self.finish(Err(Refusal::Unreadable { errno }), out),
            (Stage::ReadingLabel(layout), Ok(Some(start)))
                if label::describes_no_other_data(start.as_slice()) =>
            {
                self.stage = Stage::ReadingEnd(layout);
                out.push(ios.read(Io::GrowthRead, Span::block(size - BLOCK)));
            }
            (Stage::ReadingLabel(_), _) => self.finish(Err(Refusal::OtherPartitions), out),
            (Stage::ReadingEnd(layout), _) => {
                self.stage = Stage::Superblocks(layout);
                journal.grow(layout);
            }
            (Stage::WritingBackupLabel, _) => {
                self.stage = Stage::WritingLabel;
                let [primary, _] = label::encode(journal.pool(), size, self.sector);
                out.push(ios.write_durably(Io::Label, 0, primary));
            }
            (Stage::WritingLabel, _) => self.finish(Ok(()), out),
            (Stage::Idle | Stage::Superblocks(_), _) => {}
        }
    }

    fn finish(&mut self, result: Result<(), Refusal>, out: &mut Vec<Output>) {
        self.stage = Stage::Idle;
        let Some(GrowRequest { op, size, .. }) = self.queue.pop_front() else { return };
        let result =
            result.map_err(|refusal| StoreError::CannotGrow { size, reason: refusal.to_string() });
        out.push(Output::AdminDone { op, result });
    }

    /// Fails the requests that have not been answered.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        for GrowRequest { op, .. } in self.queue.drain(..) {
            out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
        }
    }
}
