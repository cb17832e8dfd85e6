//! Sets write-intent records ahead of sequential writers, so that they do not wait for a log write
//! in every region (R17).

use std::collections::BTreeMap;

use types::{EraStamp, REGION};

use crate::format::layout::{Region, ReplicaIndex, regions};
use crate::pool::Pool;

/// The number of regions marked ahead of a sequential stream.
const AHEAD: u32 = 16;
/// More are marked when the stream is within this many regions of an unmarked one.
const NEAR: u32 = 4;

/// The end offsets of a replica's recent writes, in bytes.
#[derive(Debug, Default)]
struct Recent {
    ends: [u64; 4],
    oldest: usize,
}

#[derive(Debug, Default)]
pub(super) struct Streams(BTreeMap<ReplicaIndex, Recent>);

impl Streams {
    /// Observes a write of `offset..end`. If it continues an earlier write, marks the regions ahead
    /// of it.
    pub(super) fn follow(
        &mut self,
        pool: &mut Pool,
        index: ReplicaIndex,
        (offset, end): (u64, u64),
        stamp: EraStamp,
    ) {
        let recent = self.0.entry(index).or_default();
        let Some(stream) = recent.ends.iter().position(|at| *at == offset && offset > 0) else {
            recent.ends[recent.oldest] = end;
            recent.oldest = (recent.oldest + 1) % recent.ends.len();
            return;
        };
        recent.ends[stream] = end;
        let state = &pool.state()[index];
        let (last, count) = (((end - 1) / REGION) as u32, regions(state.attrs().size) as u32);
        if last + NEAR < count && state.intent(Region(last + NEAR)) < stamp {
            let ahead = pool.record_intent(index, last + 1..(last + 1 + AHEAD).min(count), stamp);
            pool.request_durable(ahead);
        }
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.0.remove(&index);
    }
}
