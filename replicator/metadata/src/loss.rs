//! What the cluster knows about the lost blocks of a volume. The blocks themselves fail their reads
//! whatever is recorded here.
//!
//! From cluster version 4 on, the record has a bounded size and yet forgets nothing: a loss that has no
//! entry is in one of its byte ranges, which only a check of those bytes removes
//! (docs/internals/decisions/lost-blocks.md).

use crate::byte_ranges::ByteRanges;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{LostBlocks, SnapshotId};

/// The lost blocks of a volume and of its snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// At most [`Self::MAX_LISTED`] entries. Accepted ones are the first to be left out.
    pub blocks: BTreeSet<LostBlocks>,
    /// The snapshots in which an operator has accepted losses. Those entries are not reported, but are
    /// passed on by a clone or a revert.
    pub accepted: BTreeSet<SnapshotId>,
    /// In-sync replicas were found to differ, and no complete scrub has found them equal since.
    pub replicas_differ: bool,
    /// Where lost blocks were found that may have no entry: the list was full, or only one snapshot was
    /// read, which may share them with other versions.
    #[serde(default, skip_serializing_if = "ByteRanges::is_empty")]
    pub unlisted: ByteRanges,
    /// Where blocks may be lost, because a relative has lost them or a resync could not read them.
    #[serde(default, skip_serializing_if = "ByteRanges::is_empty")]
    pub suspected: ByteRanges,
    /// Where the losses of each snapshot in `accepted` were accepted. Before cluster version 4 this is
    /// empty, and all of them count as accepted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted_bytes: BTreeMap<SnapshotId, ByteRanges>,
}

/// What a node has found out about the lost blocks of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossReport {
    /// Where the volume and all its snapshots were checked. The report replaces what is known there.
    pub checked: ByteRanges,
    pub lost: Vec<LostBlocks>,
    /// Added to [`Losses::unlisted`].
    pub unlisted: ByteRanges,
    /// Added to [`Losses::suspected`].
    pub suspected: ByteRanges,
}

impl Losses {
    /// The most entries, and the most ranges in `unlisted` and in `suspected`.
    pub const MAX_LISTED: usize = 64;
    /// The ranges of `accepted_bytes`, which the snapshots share equally. Each has at least one.
    pub(crate) const MAX_ACCEPTED_RANGES: usize = 256;

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether an operator has accepted the loss of `run`.
    #[must_use]
    pub fn is_accepted(&self, run: &LostBlocks) -> bool {
        let Some(snapshot) = run.snapshot else { return false };
        self.accepted.contains(&snapshot)
            && self.accepted_bytes.get(&snapshot).is_none_or(|bytes| bytes.covers(run))
    }

    /// The entries that the snapshot or head `to` gets with the contents of `from`.
    pub(crate) fn passed_on(
        &self,
        from: Option<SnapshotId>,
        to: Option<SnapshotId>,
    ) -> impl Iterator<Item = LostBlocks> {
        let of_source = self.blocks.iter().filter(move |run| run.snapshot == from);
        of_source.map(move |run| LostBlocks { snapshot: to, ..*run })
    }

    /// The bytes of the entries of one snapshot, or of the head.
    pub(crate) fn listed_in(&self, version: Option<SnapshotId>) -> ByteRanges {
        ByteRanges::of(self.blocks.iter().filter(|run| run.snapshot == version))
    }

    /// Where a snapshot or the head may have lost blocks without an entry.
    pub(crate) fn uncertain_in(&self, version: Option<SnapshotId>) -> ByteRanges {
        let mut bytes = self.unlisted.with(&self.suspected);
        if let Some(accepted) = version.and_then(|snapshot| self.accepted_bytes.get(&snapshot)) {
            bytes = bytes.with(accepted);
        }
        bytes.without(&self.listed_in(version))
    }

    /// Whether `run` says nothing new.
    #[must_use]
    pub fn accounts_for(&self, run: &LostBlocks) -> bool {
        self.is_accepted(run) || self.listed_in(run.snapshot).with(&self.unlisted).covers(run)
    }
}
