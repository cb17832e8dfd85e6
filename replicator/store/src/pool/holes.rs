//! Writes into the holes of redirect and sparse extents: their records, confirmations and merges.

use std::ops::Range;

use smallvec::SmallVec;
use types::{BLOCK, Buf};

use super::Pool;
use super::io::{HeadBlock, HeadExtent, Io};
use super::journal::{RecordSeq, Waiter};
use super::redirected::Stage;
use super::sync::SyncWake;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{PhysicalExtent, ReplicaIndex};
use crate::format::record::Change;
use crate::format::redirect::Fingerprint;
use crate::slab::Key;
use crate::state::RedirectExtent;

impl Pool {
    pub(super) fn blocks(
        &self,
        index: ReplicaIndex,
        bytes: Range<u64>,
    ) -> impl Iterator<Item = HeadBlock> + use<> {
        self.state().layout().blocks_in(bytes).map(move |block| (index, block))
    }

    /// Returns whether all redirected blocks in this range are durably confirmed and may be
    /// overwritten. If not, wakes `op` later.
    pub(crate) fn poll_confirmed(
        &mut self,
        index: ReplicaIndex,
        bytes: Range<u64>,
        op: Key,
    ) -> bool {
        let last = self.redirected.stages(self.blocks(index, bytes)).try_fold(
            RecordSeq::NONE,
            |last, stage| match stage {
                Stage::Confirmed(record) => Some(last.max(record)),
                _ => None,
            },
        );
        if last.is_none() {
            self.redirected.wait(op);
        }
        last.is_some_and(|record| self.poll_durable(record, Waiter::Op(op)))
    }

    /// Returns whether this many additional `blocks` may be unconfirmed. If not, wakes `op` later.
    pub(crate) fn poll_redirected(&mut self, blocks: usize, op: Key) -> bool {
        let fits = self.redirected.has_capacity(blocks);
        if !fits {
            self.redirected.wait(op);
        }
        fits
    }

    /// Logs `Redirected` records for the blocks of `data`, at volume offset `offset`, that go into
    /// holes.
    pub(super) fn log_redirected(
        &mut self,
        index: ReplicaIndex,
        offset: u64,
        data: &Buf,
        crcs: &BlockCrcs,
    ) {
        let (layout, versions) = (self.state().layout(), self.state()[index].versions());
        if !versions.has_holes() {
            return;
        }
        let blocks = data.as_slice().chunks_exact(BLOCK as usize).zip(crcs.at(offset));
        let holes = blocks.filter_map(|(bytes, (at, crc))| {
            let block = layout.block_at(at);
            versions.is_hole(block).then(|| (block, Fingerprint::of(bytes, crc)))
        });
        for run in holes.collect::<SmallVec<[_; 4]>>().chunk_by(|a, b| a.0.precedes(b.0)) {
            let fingerprints = run.iter().map(|(_, fingerprint)| *fingerprint).collect();
            self.commit(index, &Change::Redirected { first: run[0].0, fingerprints });
            run.iter().for_each(|(block, _)| self.redirected.begin((index, *block)));
        }
    }

    /// Confirms the redirected blocks that the last sync made durable. These records precede the
    /// record of any era or snapshot that waited for the same sync.
    pub(super) fn confirm(&mut self) {
        let synced = self.redirected.sync_ended(|record| self.journal.is_durable(record));
        // An extent may have been discarded, or a replica deleted.
        let remaining = synced.iter().filter(|(index, block)| {
            self.state().replica(*index).is_some_and(|of| of.versions().is_unconfirmed(*block))
        });
        for run in remaining.collect::<Vec<_>>().chunk_by(|a, b| a.0 == b.0 && a.1.precedes(b.1)) {
            let (index, first) = *run[0];
            self.commit(index, &Change::Confirmed { first, count: run.len() as u32 });
            let (layout, versions) = (self.state().layout(), self.state()[index].versions());
            if versions.is_confirmed(first.logical)
                && let Some(redirect) = versions.head_redirect(first.logical)
                && redirect.present.holes(layout.extent_blocks()).next().is_none()
            {
                self.commit_merge(index, &redirect);
            }
        }
        for block in synced {
            self.redirected.confirmed(block, self.journal.last());
        }
    }

    /// Whether writes into holes of this extent are in flight.
    pub(crate) fn is_arriving(&self, (index, logical): HeadExtent) -> bool {
        self.redirected.is_arriving_in(index, logical)
    }

    /// Reads `span` without verification, to merge the base `from`.
    pub(crate) fn read_base(
        &mut self,
        extent: HeadExtent,
        from: PhysicalExtent,
        span: (u64, u64),
    ) -> Output {
        self.space.pin(self.state().layout().span(from));
        self.ios.read(Io::MergeRead { extent, from, len: span.1 }, span)
    }

    /// Writes into holes of the redirect extent `to`, starting at byte `within`.
    pub(crate) fn fill(
        &mut self,
        extent: HeadExtent,
        to: PhysicalExtent,
        within: u64,
        data: Buf,
    ) -> Output {
        let span = self.state().layout().span(to);
        self.space.pin(span);
        self.ios.write(Io::MergeWrite { extent, to }, span.0 + within, data)
    }

    /// Wakes [`Waiter::Merges`] after a sync that begins later.
    pub(crate) fn sync_merges(&mut self) {
        self.syncs.wait(SyncWake::Merges);
    }

    /// Completes a merge. All blocks of the redirect extent must be durable.
    pub(crate) fn commit_merge(&mut self, index: ReplicaIndex, redirect: &RedirectExtent) {
        self.checksums.inherit(index, redirect);
        self.commit(index, &Change::Merged { logical: redirect.logical, born: redirect.born });
    }
}
