//! The faults of the links to one host, and a record of the requests that the host has served.

use core::time::Duration;
use std::collections::BTreeMap;
use store::SessionId;
use types::{BufMut, Era, Instant};
use wire::{Reply, Request, WireError};

/// Chooses the requests that are delayed, and for how long.
type Delay = fn(&Request) -> Duration;

pub(in crate::tests) struct Link {
    /// No messages are delivered in either direction before this time.
    pub silent_until: Instant,
    /// Additional delay for all replies.
    pub late: Duration,
    /// Holds a request back on its way to the store. Later requests overtake it.
    pub slow_request: Delay,
    /// Additional latency for the disk operations that the store starts when a request arrives.
    pub slow_disk: Delay,
    /// Holds the reply to a request back. Later replies overtake it.
    pub slow_reply: Delay,
    /// How many of the next data replies are corrupted in transit.
    pub garbled: u32,
    /// Returns the reply that the engine gets instead of the store's.
    pub replace: fn(&Request, Reply) -> Reply,
    /// By session and sequence number.
    unanswered: BTreeMap<(SessionId, u64), Request>,
    /// The requests that the store has answered without an error, in that order.
    served: Vec<Request>,
}

impl Default for Link {
    fn default() -> Self {
        Self {
            silent_until: Instant(0),
            late: Duration::ZERO,
            slow_request: |_| Duration::ZERO,
            slow_disk: |_| Duration::ZERO,
            slow_reply: |_| Duration::ZERO,
            garbled: 0,
            replace: unchanged,
            unanswered: BTreeMap::new(),
            served: Vec::new(),
        }
    }
}

/// A reply on its way to the engine.
pub(in crate::tests) struct Transit {
    pub reply: Reply,
    /// In addition to the latency of the network.
    pub delay: Duration,
}

impl Link {
    pub fn request_arrived(&mut self, session: SessionId, seq: u64, request: &Request) {
        self.unanswered.insert((session, seq), request.clone());
    }

    /// Records a reply of the store, and applies the faults to it.
    pub fn send_reply(&mut self, session: SessionId, seq: u64, reply: Reply) -> Transit {
        // The refusal of a session answers no request.
        let Some(request) = self.unanswered.remove(&(session, seq)) else {
            return Transit { reply, delay: self.late };
        };
        // The engine would recover from this by a resync, which would hide its mistake (R15, R17).
        let is_malformed =
            matches!(reply, Reply::Failed(WireError::Invalid { .. } | WireError::Checksum { .. }));
        assert!(!(is_malformed && request.is_change()), "{request:?}: {reply:?}");
        let has_failed = matches!(reply, Reply::Failed(_));
        let delay = self.late + (self.slow_reply)(&request);
        let mut reply = (self.replace)(&request, reply);
        if let Reply::Data { data, .. } = &mut reply
            && self.garbled > 0
        {
            self.garbled -= 1;
            let mut other = BufMut::copy_of(data.as_slice());
            other.as_mut_slice()[0] ^= 0x40;
            *data = other.freeze();
        }
        if !has_failed {
            self.served.push(request);
        }
        Transit { reply, delay }
    }

    /// Whether the store is working on a request of this kind, or was when its session ended.
    pub fn has_unanswered(&self, is_kind: fn(&Request) -> bool) -> bool {
        self.unanswered.values().any(is_kind)
    }

    /// What `select` finds in the requests that were served, in their order.
    pub fn served<T>(&self, select: fn(&Request) -> Option<T>) -> impl Iterator<Item = T> {
        self.served.iter().filter_map(select)
    }

    pub fn count(&self, is_kind: fn(&Request) -> bool) -> usize {
        self.served.iter().filter(|request| is_kind(request)).count()
    }

    pub fn flushes(&self) -> usize {
        self.count(is_flush)
    }

    pub fn closed_eras(&self) -> Vec<Era> {
        Vec::from_iter(self.served(|request| match request {
            Request::CloseEra { era } => Some(*era),
            _ => None,
        }))
    }

    /// The bytes of the head that were hashed.
    pub fn bytes_hashed(&self) -> u64 {
        let lengths = self.served(|request| match request {
            Request::Hash { len, .. } => Some(*len),
            _ => None,
        });
        lengths.sum()
    }

    /// The bytes that were written as data, which need space.
    pub fn bytes_written(&self) -> u64 {
        let lengths = self.served(|request| match request {
            Request::Write { data, .. } => Some(data.len() as u64),
            _ => None,
        });
        lengths.sum()
    }
}

pub(in crate::tests) fn is_flush(request: &Request) -> bool {
    matches!(request, Request::Flush | Request::OrderedFlush)
}

pub(in crate::tests) fn is_hash(request: &Request) -> bool {
    matches!(request, Request::Hash { .. } | Request::HashSnapshot { .. })
}

pub(in crate::tests) fn unchanged(_: &Request, reply: Reply) -> Reply {
    reply
}

/// Ends each page of a list after its first region. The store's own pages hold thousands, so a small
/// volume would never make the engine ask for a second one.
pub(in crate::tests) fn one_region_per_page(_: &Request, mut reply: Reply) -> Reply {
    match &mut reply {
        Reply::Regions { regions, next } if regions.len() > 1 => {
            *next = Some(regions[1]);
            regions.truncate(1);
        }
        Reply::Dirty { regions, next, .. } if regions.len() > 1 => {
            let (second, _) = regions[1];
            *next = Some(second);
            regions.truncate(1);
        }
        _ => {}
    }
    reply
}
