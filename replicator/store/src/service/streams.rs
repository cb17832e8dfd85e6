//! Sets write-intent records ahead of sequential writers, so that they do not wait for a log write
//! in every region (R17). All other writes are passed on to [`HotZones`].

use std::collections::BTreeMap;
use std::ops::Range;

use types::{EraStamp, REGION};

use super::hot_zones::HotZones;
use crate::format::layout::{Region, ReplicaIndex, regions};
use crate::pool::Pool;

/// The number of regions marked ahead of a sequential stream.
const AHEAD: u32 = 20;
/// More are marked when the stream is within this many regions of an unmarked one.
const EARLY: u32 = 8;
/// The marks get a sync of their own only at this distance. Beside a database, one of its commits
/// has made them durable by then, and an extra sync would double the time of the next.
const NEAR: u32 = 4;

/// A replica's recent writes.
#[derive(Debug, Default)]
struct Recent {
    /// Their end offsets, in bytes.
    ends: [u64; 4],
    oldest: usize,
    zones: HotZones,
}

#[derive(Debug, Default)]
pub(super) struct Streams(BTreeMap<ReplicaIndex, Recent>);

impl Streams {
    /// Observes a write of `offset..end`. If it continues an earlier write, marks the regions ahead
    /// of it. `missed` means that it has to wait for a write-intent record of its own.
    pub(super) fn follow(
        &mut self,
        pool: &mut Pool,
        index: ReplicaIndex,
        Range { start: offset, end }: Range<u64>,
        stamp: EraStamp,
        missed: bool,
    ) {
        let recent = self.0.entry(index).or_default();
        let Some(stream) = recent.ends.iter().position(|at| *at == offset && offset > 0) else {
            recent.ends[recent.oldest] = end;
            recent.oldest = (recent.oldest + 1) % recent.ends.len();
            return recent.zones.observe(
                pool,
                index,
                Region((offset / REGION) as u32),
                stamp,
                missed,
            );
        };
        recent.ends[stream] = end;
        let state = &pool.state()[index];
        let last = ((end - 1) / REGION) as u32;
        let count = regions(state.attrs().size) as u32;
        if last + NEAR >= count {
            return;
        }
        if [NEAR, EARLY].iter().any(|by| state.intent(Region((last + by).min(count - 1))) < stamp) {
            pool.record_intent(index, last + 1..(last + 1 + AHEAD).min(count), stamp);
        }
        let near = pool.record_intent(index, last + NEAR..last + NEAR + 1, stamp);
        pool.request_durable(near);
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.0.remove(&index);
    }
}
