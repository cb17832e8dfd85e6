//! The disk I/O that finds, repairs and marks damaged blocks (docs/internals/decisions/repair.md).

use types::{BLOCK, Buf, BufMut, EngineInstance, Instant, REGION, crc32c};

use super::Pool;
use super::io::InFlight;
use super::io::{Io, Purpose};
use super::scrub::{Parts, Scrub};
use super::writes::DataWrite;
use crate::api::{Event, Output};
use crate::format::checksum_page::UNKNOWN;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::ReplicaIndex;
use crate::format::lost::mark_lost;
use crate::format::span::Span;
use crate::slab::Key;

impl Pool {
    /// Reads `span`, which starts `at` bytes into request `op`, and reports the state of each block. The
    /// hashes are keyed with `key`. With `trust`, unknown checksums are learned.
    pub(crate) fn check(
        &mut self,
        op: Key,
        at: u32,
        span: Span,
        key: EngineInstance,
        trust: bool,
        out: &mut Vec<Output>,
    ) {
        let purpose = Purpose::Check { op, at, key, trust };
        self.begin_read(purpose, span, span, out);
    }

    /// Whether [`Self::next_read`] must be called although no disk operation has ended. A read of a known
    /// bad sector needs none.
    #[inline]
    pub(crate) fn is_read_due(&self) -> bool {
        self.reads.is_due()
    }

    /// A read has met damage at this volume offset, in any version of the replica.
    pub(crate) fn suspect(&mut self, index: ReplicaIndex, offset: u64) {
        self.suspects.insert(index, (offset / REGION) as u32);
    }

    /// An engine is checking the region of this volume offset.
    pub(crate) fn clear_suspect(&mut self, index: ReplicaIndex, offset: u64) {
        self.suspects.remove(index, (offset / REGION) as u32);
    }

    /// The regions of a replica that an engine should check, ascending.
    pub(crate) fn suspects(&self, index: ReplicaIndex) -> impl Iterator<Item = u32> {
        // No check reaches a region whose last snapshot has been deleted since.
        let replica = &self.state()[index];
        let head = if replica.attrs().snapshots_only { 0 } else { replica.attrs().size };
        let end = replica.snapshots().iter().map(|snapshot| snapshot.size).fold(head, u64::max);
        self.suspects.of(index).take_while(move |region| u64::from(*region) * REGION < end)
    }

    /// Overwrites the block at this pool offset, even if it is shared. Its checksum stays in force until
    /// the write has ended, so neither a concurrent read or merge nor a crash can hide the damage.
    pub(crate) fn repair(
        &mut self,
        op: Key,
        index: ReplicaIndex,
        offset: u64,
        data: Buf,
    ) -> Output {
        self.space.pin(Span::block(offset));
        let crc = crc32c(data.as_slice());
        self.ios.write_durably(Io::Repair { op, index, offset, crc }, offset, data)
    }

    /// Sets the unknown checksum of the block at this pool offset.
    pub(crate) fn repair_checksum(&mut self, index: ReplicaIndex, offset: u64, crc: u32) {
        self.checksums.repaired(index, offset, crc);
    }

    /// Like [`Self::write`], with the marker of a lost block as data.
    pub(crate) fn write_lost(
        &mut self,
        op: Key,
        index: ReplicaIndex,
        offset: u64,
        out: &mut Vec<Output>,
    ) -> u32 {
        let layout = self.state().layout();
        let (logical, within) = layout.logical_at(offset);
        let Some(physical) = self.state().versions(index).physical(logical) else { return 0 };
        let mut marker = BufMut::zeroed(BLOCK as usize);
        mark_lost(marker.as_mut_slice(), self.secret, layout.extent_offset(physical) + within);
        let marker = marker.freeze();
        self.log_redirected(index, offset, &marker, &BlockCrcs::of(marker.as_slice()));
        // With a matching checksum, the marker would be served as data.
        let crcs = &BlockCrcs::single(UNKNOWN);
        self.write_in_place(
            DataWrite { op, index, offset, data: &marker, crcs },
            InFlight::write,
            out,
        )
    }
}

/// Damaged metadata.
impl Pool {
    /// Reports the findings of recovery in the first step.
    pub(crate) fn report_later(&mut self, events: Vec<Event>) {
        self.scrub.report_later(events);
    }

    /// Starts [`crate::Admin::ScrubMetadata`].
    pub(crate) fn scrub_metadata(&mut self, op: u64) {
        self.scrub.request(op);
    }

    /// When a scrub that pauses continues.
    pub(crate) fn scrub_timer(&self) -> Instant {
        self.scrub.timer()
    }

    #[inline]
    pub(super) fn scrub_and_parts(&mut self) -> (&mut Scrub, Parts<'_>) {
        let Self { scrub, journal, catalog, checksums, growth, ios, now, .. } = self;
        (scrub, Parts { journal, catalog, checksums, growth, ios, now: *now })
    }
}
