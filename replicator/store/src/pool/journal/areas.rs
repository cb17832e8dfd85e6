//! Brings the checkpoint of a metadata area up to date (docs/internals/decisions/pool-format.md).
//!
//! Usually that appends the records which the checkpoint lacks. They take far less space there than
//! in the log, whose blocks are mostly padding. A new image is written only when the records have
//! reached half the size of the old one, so the cost per record does not depend on the pool's size.

use types::{BLOCK, Buf};

use crate::format::checkpoint::{Body, Checkpoint, Encoder};
use crate::format::layout::{Area, Layout, ReplicaIndex};
use crate::format::record::{self, Change};
use crate::format::redundancy::{LogArea, Parity};
use crate::state::{PoolState, StateImage};

/// Bytes of records that may follow even the smallest image.
const MIN_RECORDS: u64 = 2 * BLOCK;

/// The body of a checkpoint that is on the disk.
#[derive(Debug)]
pub(crate) struct StoredBody {
    pub(crate) body: Body,
    /// It is known for a plain area too, which can therefore become redundant without a new image.
    pub(crate) parity: Parity,
}

/// What the checkpoints of the two areas hold, and what they lack.
#[derive(Debug, Default)]
pub(crate) struct Areas {
    /// `None` if the area needs a new image.
    bodies: [Option<StoredBody>; 2],
    /// Whether the scrub has found damage in an area, and no new image has begun there.
    damaged: [bool; 2],
    /// See [`Self::images`].
    images: [u64; 2],
    /// The encoded records since each area's checkpoint began.
    records: [Vec<u8>; 2],
}

impl Areas {
    /// Notes that the checkpoint of `area`, followed by `records`, gives the present state.
    pub(crate) fn recovered(&mut self, area: Area, body: StoredBody, records: Vec<u8>) {
        self.bodies[area.0 as usize] = Some(body);
        self.records[area.0 as usize] = records;
    }

    /// The body of `area`, unless it is being written or is damaged.
    pub(super) fn stored(&self, area: Area) -> Option<&StoredBody> {
        self.bodies[area.0 as usize].as_ref().filter(|_| !self.damaged[area.0 as usize])
    }

    /// The number of images that have begun in `area`. While it stays the same, the body only grows.
    pub(super) fn images(&self, area: Area) -> u64 {
        self.images[area.0 as usize]
    }

    /// Makes the next checkpoint of `area` a new image.
    pub(super) fn mark_damaged(&mut self, area: Area) {
        self.damaged[area.0 as usize] = true;
    }

    /// Whether checkpoints are needed to replace a damaged one.
    pub(super) fn is_damaged(&self) -> bool {
        self.damaged.contains(&true)
    }

    /// Must be called for every change of the state.
    pub(super) fn note(&mut self, index: ReplicaIndex, change: &Change) {
        for records in &mut self.records {
            record::encode(index, change, records);
        }
    }

    /// Starts a checkpoint of `state` in the inactive area `target`.
    pub(crate) fn begin(&mut self, state: &PoolState, target: LogArea) -> CheckpointWriter {
        let layout = *state.layout();
        let area = target.area.0 as usize;
        let records = std::mem::take(&mut self.records[area]);
        let is_damaged = std::mem::take(&mut self.damaged[area]);
        let stored = self.bodies[area].take().filter(|StoredBody { body, .. }| {
            let len = body.len + records.len() as u64;
            let is_image_due = len > body.image_len + (body.image_len / 2).max(MIN_RECORDS);
            // An image would have to finish the sweep in one step.
            !is_damaged && len <= layout.max_body() && (!is_image_due || state.is_sweeping())
        });
        let mut writer = CheckpointWriter {
            layout,
            target,
            headers: target.format.headers(&layout, target.area),
            parity_offset: target.format.parity(&layout, target.area),
            parity: Parity::default(),
            encoder: Encoder::default(),
            image: None,
        };
        if let Some(StoredBody { body, parity }) = stored {
            writer.encoder = Encoder::appending(body, records);
            writer.parity = parity;
        } else {
            self.images[area] += 1;
            writer.image = Some(StateImage::of(state));
        }
        writer
    }

    /// All writes of `writer` have succeeded.
    pub(crate) fn end(&mut self, writer: &CheckpointWriter) {
        let stored = StoredBody { body: writer.encoder.body(), parity: writer.parity.clone() };
        self.bodies[writer.target.area.0 as usize] = Some(stored);
    }
}

/// Produces the writes of one checkpoint.
#[derive(Debug)]
pub(crate) struct CheckpointWriter {
    layout: Layout,
    target: LogArea,
    /// Pool offsets of the headers that have not been produced.
    headers: Vec<u64>,
    /// Pool offset of the parity, if it has yet to be produced.
    parity_offset: Option<u64>,
    /// Of the blocks that have been taken from `encoder`.
    parity: Parity,
    encoder: Encoder,
    /// What is left to encode.
    image: Option<StateImage>,
}

impl CheckpointWriter {
    /// The pool offset and the data of the next write, of at most `most` bytes (whole blocks).
    pub(crate) fn next_write(&mut self, most: u64) -> Option<(u64, Buf)> {
        while self.encoder.buffered() < most
            && let Some(image) = &mut self.image
        {
            if !image.encode_some(&mut self.encoder) {
                self.encoder.end_image();
                self.image = None;
            }
        }
        let body = self.encoder.body();
        if self.encoder.buffered() > 0 {
            let (offset, contiguous) = self.layout.body(self.target.area, body.len);
            let blocks = self.encoder.take(most.min(contiguous));
            self.parity.add(blocks.as_slice());
            return Some((offset, blocks));
        }
        if let Some(offset) = self.parity_offset.take() {
            return Some((offset, Buf::copy_of(self.parity.bytes())));
        }
        let header = Checkpoint { first_lsn: self.target.first, body };
        Some((self.headers.pop()?, header.encode(self.target.generation)))
    }
}
