//! Tracks the log records that a replica's data writes must wait for.
//!
//! The in-memory state is ahead of the log. A write may find that its write-intent record or its
//! extent mapping already exists in memory, although the record is not on disk yet. It must then
//! wait for that record, just like the write that created it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::log::RecordSeq;
use crate::format::layout::LogicalBlock;
use crate::format::record::Change;

/// The outstanding records of one replica.
#[derive(Debug, Default)]
pub(super) struct Dependencies {
    /// The last record that all writes depend on.
    gate: RecordSeq,
    /// See [`Self::take_inherited`].
    inherited: bool,
    /// By region.
    intents: Outstanding,
    /// By logical extent.
    maps: Outstanding,
}

impl Dependencies {
    /// Must be called for every record of the replica.
    pub(super) fn note(&mut self, change: &Change, record: RecordSeq) {
        match *change {
            Change::InUse { .. } | Change::Revert { .. } => self.gate = record,
            Change::Intent { first, count, .. } => {
                self.intents.insert(first.0..first.0 + count, record)
            }
            Change::Map { logical, .. }
            | Change::MapSparse { logical, .. }
            | Change::Merged { logical, .. }
            | Change::MarkZeros { first: LogicalBlock { logical, .. }, .. }
            | Change::Redirected { first: LogicalBlock { logical, .. }, .. } => {
                self.maps.insert(logical.0..logical.0 + 1, record);
            }
            _ => {}
        }
    }

    /// By `record`, the head became the only user of an extent, and may overwrite it in place. If a
    /// crash lost the record, the former users would have the extent again, with the wrong data.
    pub(super) fn inherit(&mut self, record: RecordSeq) {
        self.gate = record;
        self.inherited = true;
    }

    /// Whether the head has [inherited](Self::inherit) an extent since the last call.
    pub(super) fn take_inherited(&mut self) -> bool {
        std::mem::take(&mut self.inherited)
    }

    /// The record that must be durable before any write is issued: the in-use mark (R9), a revert,
    /// or the end of a sharing (R26).
    pub(super) fn gate(&self) -> RecordSeq {
        self.gate
    }

    /// The record that must be durable before a write to `regions` is issued (R17).
    pub(super) fn last_intent(&mut self, regions: Range<u32>, durable: RecordSeq) -> RecordSeq {
        self.intents.last(regions, durable)
    }

    /// The record that must be written before a write to these logical extents is acknowledged.
    pub(super) fn last_map(&mut self, logical_range: Range<u32>, written: RecordSeq) -> RecordSeq {
        self.maps.last(logical_range, written)
    }
}

/// The last record of each region or extent for which the log may not have progressed far enough.
#[derive(Debug, Default)]
struct Outstanding {
    parts: BTreeMap<u32, RecordSeq>,
    /// Records up to this one have been removed from `parts`.
    reached: RecordSeq,
}

impl Outstanding {
    fn insert(&mut self, parts: Range<u32>, record: RecordSeq) {
        self.parts.extend(parts.map(|part| (part, record)));
    }

    /// The last record of any of `parts` that is later than `reached`.
    fn last(&mut self, parts: Range<u32>, reached: RecordSeq) -> RecordSeq {
        if self.parts.is_empty() {
            return RecordSeq::NONE;
        }
        if self.reached < reached {
            self.parts.retain(|_, record| *record > reached);
        }
        self.reached = reached;
        self.parts.range(parts).map(|(_, record)| *record).max().unwrap_or_default()
    }
}
