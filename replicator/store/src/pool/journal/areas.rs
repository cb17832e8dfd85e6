//! Brings the checkpoint of a metadata area up to date (docs/decisions/0073-bounded-memory.md).
//!
//! Usually that appends the records which the checkpoint lacks. They take far less space there than
//! in the log, whose blocks are mostly padding. A new image is written only when the records have
//! reached half the size of the old one, so the cost per record does not depend on the pool's size.

use types::{BLOCK, Buf};

use crate::format::checkpoint::{Body, Checkpoint, Encoder};
use crate::format::layout::{Area, Generation, Layout, Lsn, ReplicaIndex};
use crate::format::record::{self, Change};
use crate::state::{PoolState, StateImage};

/// Bytes of records that may follow even the smallest image.
const MIN_RECORDS: u64 = 2 * BLOCK;

/// What the checkpoints of the two areas hold, and what they lack.
#[derive(Debug, Default)]
pub(crate) struct Areas {
    /// `None` if the area needs a new image.
    bodies: [Option<Body>; 2],
    /// The encoded records since each area's checkpoint began.
    records: [Vec<u8>; 2],
}

impl Areas {
    /// Notes that the checkpoint of `area`, followed by `records`, gives the present state.
    pub(crate) fn recovered(&mut self, area: Area, body: Body, records: Vec<u8>) {
        self.bodies[area.0 as usize] = Some(body);
        self.records[area.0 as usize] = records;
    }

    /// Must be called for every change of the state.
    pub(super) fn note(&mut self, index: ReplicaIndex, change: &Change) {
        for records in &mut self.records {
            record::encode(index, change, records);
        }
    }

    /// Starts a checkpoint of `state` in the inactive `area`, whose log will start at `first_lsn`.
    pub(crate) fn begin(
        &mut self,
        state: &PoolState,
        area: Area,
        generation: Generation,
        first_lsn: Lsn,
    ) -> CheckpointWriter {
        let layout = *state.layout();
        let records = std::mem::take(&mut self.records[area.0 as usize]);
        let body = self.bodies[area.0 as usize].take().filter(|body| {
            let len = body.len + records.len() as u64;
            let is_image_due = len > body.image_len + (body.image_len / 2).max(MIN_RECORDS);
            // An image would have to finish the sweep in one step.
            len <= layout.max_body() && (!is_image_due || state.is_sweeping())
        });
        let (encoder, image) = match body {
            Some(body) => (Encoder::appending(body, records), None),
            None => (Encoder::default(), Some(StateImage::of(state))),
        };
        CheckpointWriter { layout, area, header: Some((generation, first_lsn)), encoder, image }
    }

    /// All writes of `writer` have succeeded.
    pub(crate) fn end(&mut self, writer: &CheckpointWriter) {
        self.bodies[writer.area.0 as usize] = Some(writer.encoder.body());
    }
}

/// Produces the writes of one checkpoint.
#[derive(Debug)]
pub(crate) struct CheckpointWriter {
    layout: Layout,
    area: Area,
    /// For the header, until it has been produced.
    header: Option<(Generation, Lsn)>,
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
            let (offset, contiguous) = self.layout.body(self.area, body.len);
            return Some((offset, self.encoder.take(most.min(contiguous))));
        }
        let (generation, first_lsn) = self.header.take()?;
        Some((self.layout.area(self.area), Checkpoint { first_lsn, body }.encode(generation)))
    }
}
