//! The accounts behind write-back acknowledgements (R28). `write_back.rs` has the protocol.

use std::collections::BTreeMap;
use types::REGION;
use wire::Request;

/// Writes are acknowledged early only while at most this many bytes of writes are in flight. That
/// bounds both what a member can lack, and the queue that a flush has to wait behind.
const WINDOW: u64 = 1 << 20;
/// What a write may allocate beyond its length: one extent of the default size.
const ALLOCATION_OVERHEAD: u64 = REGION / 4;

#[derive(Debug, Default)]
pub(super) struct Unreplicated {
    /// The sequence numbers of the acknowledged writes that are still in flight, by their position
    /// among all acknowledged writes.
    writes: BTreeMap<u64, u64>,
    /// The bytes of all writes in flight, acknowledged or not.
    in_flight: u64,
    /// The most that all writes so far can allocate on a replica, in bytes.
    demanded: u64,
    /// The part of `demanded` that belongs to finished writes.
    settled: u64,
}

impl Unreplicated {
    pub fn launched(&mut self, request: &Request) {
        if let Request::Write { data, .. } = request {
            self.in_flight += data.len() as u64;
            self.demanded += data.len() as u64 + ALLOCATION_OVERHEAD;
        }
    }

    pub fn finished(&mut self, request: &Request) {
        if let Request::Write { data, .. } = request {
            self.in_flight -= data.len() as u64;
            self.settled += data.len() as u64 + ALLOCATION_OVERHEAD;
        }
    }

    pub fn insert(&mut self, position: u64, seq: u64) {
        self.writes.insert(position, seq);
    }

    pub fn remove(&mut self, position: u64) {
        self.writes.remove(&position);
    }

    /// The position of the oldest write.
    pub fn oldest(&self) -> Option<u64> {
        self.writes.keys().next().copied()
    }

    /// The sequence numbers of the writes up to `position`.
    pub fn up_to(&self, position: u64) -> impl Iterator<Item = u64> {
        self.writes.range(..=position).map(|(_, seq)| *seq)
    }

    pub fn is_window_open(&self) -> bool {
        self.in_flight <= WINDOW
    }

    /// The limit for [`Self::fits`] of a replica that has `available` bytes now. Half of them are
    /// left to the other volumes of its pool.
    pub fn space_limit(&self, available: u64) -> u64 {
        self.settled.saturating_add(available / 2)
    }

    /// Whether all writes so far fit on the replica that has this limit.
    pub fn fits(&self, space_limit: u64) -> bool {
        self.demanded <= space_limit
    }
}
