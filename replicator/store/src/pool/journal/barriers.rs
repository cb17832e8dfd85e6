//! The records that the data of a replica must not overtake.
//!
//! The state in memory is ahead of the log. A write that finds its region tagged or its piece mapped has to wait for that
//! record like the write that caused it.

use std::collections::BTreeMap;
use std::ops::Range;

use super::log::RecordSeq;
use crate::format::layout::VBlock;
use crate::format::record::Change;

/// Of one replica.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The last record that concerns all writes.
    gate: RecordSeq,
    /// By region.
    tags: Unreached,
    /// By piece.
    maps: Unreached,
}

impl Barriers {
    /// Sees every record of the replica.
    pub(super) fn note(&mut self, change: &Change, record: RecordSeq) {
        match *change {
            // What a dropped snapshot shared with the head may be written in place from here on: if the record were
            // lost the snapshot would be there again, and wrong.
            Change::InUse { .. } | Change::DropSnapshot { .. } => self.gate = record,
            Change::Tag { first, count, .. } => self.tags.insert(first.0..first.0 + count, record),
            Change::Map { vslot, .. }
            | Change::Merged { vslot, .. }
            | Change::Redirected { block: VBlock { vslot, .. }, .. } => {
                self.maps.insert(vslot.0..vslot.0 + 1, record);
            }
            _ => {}
        }
    }

    /// No write may be issued before this record is durable: the in-use mark (R9), or that a snapshot
    /// was dropped (R26).
    pub(super) fn gate(&self) -> RecordSeq {
        self.gate
    }

    /// No write to `regions` may be issued before this record is durable (R17).
    pub(super) fn last_tag(&mut self, regions: Range<u32>, durable: RecordSeq) -> RecordSeq {
        self.tags.last(regions, durable)
    }

    /// No write to `pieces` is acknowledged before this record is written.
    pub(super) fn last_map(&mut self, pieces: Range<u32>, written: RecordSeq) -> RecordSeq {
        self.maps.last(pieces, written)
    }
}

/// Parts of a replica whose last record may not have got far enough yet.
#[derive(Debug, Default)]
struct Unreached {
    parts: BTreeMap<u32, RecordSeq>,
    /// None of them has a record up to this.
    reached: RecordSeq,
}

impl Unreached {
    fn insert(&mut self, parts: Range<u32>, record: RecordSeq) {
        self.parts.extend(parts.map(|part| (part, record)));
    }

    /// The last record of any of `parts`, unless all records up to `reached` include it.
    fn last(&mut self, parts: Range<u32>, reached: RecordSeq) -> RecordSeq {
        if self.parts.is_empty() {
            return RecordSeq::NONE;
        }
        if std::mem::replace(&mut self.reached, reached) < reached {
            self.parts.retain(|_, record| *record > reached);
        }
        self.parts.range(parts).map(|(_, record)| *record).max().unwrap_or_default()
    }
}
