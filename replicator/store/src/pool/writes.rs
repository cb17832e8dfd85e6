//! Submits the data of write requests.
//!
//! A durable write (R29) reaches stable storage in one of two ways. It is *forced*, that is written with
//! RWF_DSYNC, or it is followed by a sync. Forcing is cheaper, but does nothing for other writes or for the
//! journal. The choice affects only speed, because the kernel honours RWF_DSYNC on any disk.

use types::Buf;
use types::plant::{Bug, planted};
use wire::DiskCache;

use super::Pool;
use super::io::{InFlight, Io};
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::ReplicaIndex;
use crate::format::span::Span;
use crate::slab::Key;

/// Data for the head of a replica, whose extents must all be allocated.
#[derive(Clone, Copy)]
pub(crate) struct DataWrite<'a> {
    pub(crate) op: Key,
    pub(crate) index: ReplicaIndex,
    /// In bytes from the start of the volume.
    pub(crate) offset: u64,
    pub(crate) data: &'a Buf,
    /// The checksums of `data`.
    pub(crate) crcs: &'a BlockCrcs,
}

/// The disk writes that a request has started.
pub(crate) struct Submitted {
    pub(crate) writes: u32,
    /// Once they have completed, a power cut cannot lose the data. Otherwise that takes a sync.
    pub(crate) is_durable: bool,
}

impl Submitted {
    /// Disk writes whose data may stay in the disk's cache.
    pub(crate) fn cached(writes: u32) -> Self {
        Self { writes, is_durable: false }
    }
}

impl Pool {
    pub(crate) fn set_write_through(&mut self, is_write_through: bool) {
        self.is_write_through = is_write_through;
    }

    pub(crate) fn disk_cache(&self) -> DiskCache {
        if self.is_write_through { DiskCache::WriteThrough } else { DiskCache::WriteBack }
    }

    /// Submits data that may stay in the disk's cache. Returns the number of disk writes.
    pub(crate) fn write(&mut self, write: DataWrite<'_>, out: &mut Vec<Output>) -> u32 {
        self.log_redirected(write.index, write.offset, write.data, write.crcs);
        self.write_in_place(write, InFlight::write, out)
    }

    /// Submits data that must become durable. They are forced unless a sync has to follow anyway.
    pub(crate) fn write_durably(
        &mut self,
        write: DataWrite<'_>,
        out: &mut Vec<Output>,
    ) -> Submitted {
        self.log_redirected(write.index, write.offset, write.data, write.crcs);
        // The data are found only through the extent map, and any record may have changed that.
        let is_map_durable =
            self.journal.is_durable(self.journal.last()) || planted(Bug::DurableBeforeRecord);
        // Without a cache, all writes are durable ones. If they were not forced while a sync is due, a steady
        // stream of them would keep it due for ever.
        let is_forced = self.is_write_through || is_map_durable && self.is_synced(write.index);
        let submit = if is_forced { InFlight::write_durably } else { InFlight::write };
        let writes = self.write_in_place(write, submit, out);
        Submitted { writes, is_durable: is_forced && is_map_durable }
    }

    /// The part of a write that follows the records of redirected blocks. Physically adjacent extents share
    /// one disk write.
    pub(super) fn write_in_place(
        &mut self,
        DataWrite { op, index, offset, data, crcs }: DataWrite<'_>,
        submit: fn(&mut InFlight, Io, u64, Buf) -> Output,
        out: &mut Vec<Output>,
    ) -> u32 {
        let all = data.len() as u64;
        let mut done = 0;
        let mut writes = 0;
        while done < all
            && let Some(span) = self.state().span(index, None, offset + done, all - done)
        {
            let Span { offset: at, len } = span;
            let data = data.slice(done as usize..(done + len) as usize);
            self.space.pin(span);
            self.checksums.write_begins(span);
            let of = (index, offset + done);
            let io = Io::Write { op, offset: at, crcs: crcs.part(done..done + len), of };
            out.push(submit(&mut self.ios, io, at, data));
            done += len;
            writes += 1;
        }
        writes
    }
}
