//! Tracks the writes and flushes that an engine sends to each replica, and their replies.

use engine::LinkId;
use std::collections::BTreeMap;
use types::{Era, ReplicaId};
use wire::{Reply, Request};

/// Logical time of one engine.
type Order = u64;

/// The writes and flushes of one engine.
#[derive(Debug, Default)]
pub struct Eras {
    now: Order,
    flushes: BTreeMap<(LinkId, u64), Order>,
    /// The era of each write, and whether a resync sent it.
    writes: BTreeMap<(LinkId, u64), (Era, bool)>,
    /// When each replica last answered a write of a resync.
    copied: BTreeMap<ReplicaId, Order>,
    /// When each replica last answered a write of each era.
    written: BTreeMap<(ReplicaId, Era), Order>,
    /// When the newest flush that each replica has answered was sent.
    synced: BTreeMap<ReplicaId, Order>,
}

impl Eras {
    /// Records a request from the engine.
    pub fn sent(&mut self, link: LinkId, seq: u64, request: &Request, background: bool) {
        self.now += 1;
        match request {
            Request::Flush => {
                self.flushes.insert((link, seq), self.now);
            }
            Request::Write { era, .. }
            | Request::Discard { era, .. }
            | Request::WriteZeroes { era, .. } => {
                self.writes.insert((link, seq), (*era, background));
            }
            _ => {}
        }
    }

    /// Records a reply from `replica`.
    pub fn answered(&mut self, link: LinkId, replica: ReplicaId, seq: u64, reply: &Reply) {
        self.now += 1;
        let flush = self.flushes.remove(&(link, seq));
        if let Some((era, copy)) = self.writes.remove(&(link, seq)) {
            self.copied.extend(copy.then_some((replica, self.now)));
            self.written.insert((replica, era), self.now);
        }
        if let Some(sent) = flush.filter(|_| !matches!(reply, Reply::Failed(_))) {
            // A flush with nothing to sync can overtake an older one that waits for a sync.
            let newest = self.synced.entry(replica).or_default();
            *newest = sent.max(*newest);
        }
    }

    /// Forgets the in-flight requests of a closed link.
    pub fn closed(&mut self, link: LinkId) {
        self.flushes.retain(|(of, _), _| *of != link);
        self.writes.retain(|(of, _), _| *of != link);
    }

    /// Whether `replica` has synced all that a resync has copied to it (R5).
    pub fn has_synced_copies(&self, replica: ReplicaId) -> bool {
        self.copied.get(&replica) <= self.synced.get(&replica)
    }

    /// Whether `replica` has unsynced writes of `era` or an earlier one.
    pub(super) fn lacks(&self, replica: ReplicaId, era: Era) -> bool {
        let synced = self.synced.get(&replica).copied().unwrap_or(0);
        self.written.range((replica, Era(0))..=(replica, era)).any(|(_, at)| *at > synced)
    }
}
