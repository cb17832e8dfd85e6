//! The writes that one engine has in flight.

use core::ops::Range;
use engine::LinkId;
use std::collections::BTreeMap;
use types::Buf;
use wire::{Durability, Request};

/// A client's write that a replica has yet to answer.
#[derive(Debug)]
pub(in crate::check) struct Write {
    pub(in crate::check) offset: u64,
    pub(in crate::check) data: Buf,
    is_durable: bool,
}

impl Write {
    fn overlaps(&self, bytes: &Range<u64>) -> bool {
        self.offset < bytes.end && bytes.start < self.offset + self.data.len() as u64
    }
}

#[derive(Debug, Default)]
pub(crate) struct Order {
    /// By link and sequence number.
    writes: BTreeMap<(LinkId, u64), Write>,
    /// For each ordered flush, the sequence numbers of the plain writes that were in flight when it was sent.
    flushes: BTreeMap<(LinkId, u64), Vec<u64>>,
    /// The bytes of the acknowledged writes that a member may lack, by slot.
    unreplicated: BTreeMap<usize, Range<u64>>,
}

impl Order {
    /// Records a request that is not background work.
    pub(in crate::check) fn sent(&mut self, link: LinkId, seq: u64, request: &Request) {
        match request {
            Request::Write { offset, data, durability, .. } => {
                let is_durable = *durability != Durability::Cached;
                self.writes
                    .insert((link, seq), Write { offset: *offset, data: data.clone(), is_durable });
            }
            Request::OrderedFlush => {
                // A durable write that is complete may wait for the same sync as the flush, or a later one.
                let plain = self.writes_on(link).filter(|(_, write)| !write.is_durable);
                let earlier = plain.map(|(seq, _)| seq).collect();
                self.flushes.insert((link, seq), earlier);
            }
            _ => {}
        }
    }

    /// Records a reply, and returns the write that it answers, if any.
    pub(in crate::check) fn answered(&mut self, link: LinkId, seq: u64) -> Option<Write> {
        self.flushes.remove(&(link, seq));
        self.writes.remove(&(link, seq))
    }

    pub(in crate::check) fn closed(&mut self, link: LinkId) {
        self.writes.retain(|(of, _), _| *of != link);
        self.flushes.retain(|(of, _), _| *of != link);
    }

    pub(in crate::check) fn set_unreplicated(&mut self, slot: usize, bytes: Range<u64>) {
        if bytes.is_empty() {
            self.unreplicated.remove(&slot);
        } else {
            self.unreplicated.insert(slot, bytes);
        }
    }

    fn writes_on(&self, link: LinkId) -> impl Iterator<Item = (u64, &Write)> {
        self.writes.range((link, 0)..=(link, u64::MAX)).map(|((_, seq), write)| (*seq, write))
    }

    /// Whether request `seq` is an ordered flush, and an earlier write on its link is unanswered.
    pub(super) fn overtakes_write(&self, link: LinkId, seq: u64) -> bool {
        let mut earlier = self.flushes.get(&(link, seq)).into_iter().flatten();
        earlier.any(|write| self.writes.contains_key(&(link, *write)))
    }

    /// Whether the replica of `link` has yet to answer an acknowledged write to any of `bytes`.
    pub(super) fn lags_in(&self, link: LinkId, bytes: &Range<u64>) -> bool {
        self.writes_on(link).any(|(_, write)| {
            write.overlaps(bytes) && self.unreplicated.values().any(|acked| write.overlaps(acked))
        })
    }
}
