//! Retries of idempotent steps.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};
use types::Instant;

/// Allows one step at a time per key, with a backoff between attempts (`control::steps`).
#[derive(Debug)]
pub(crate) struct Steps<K> {
    running: BTreeSet<K>,
    not_before: BTreeMap<K, Instant>,
}

impl<K: Copy + Ord> Steps<K> {
    pub(super) fn new() -> Self {
        Self { running: BTreeSet::new(), not_before: BTreeMap::new() }
    }

    /// Marks a step of `key` as running and returns true, if one may start now.
    pub(super) fn begin(&mut self, key: K, now: Instant) -> bool {
        let early = self.not_before.get(&key).is_some_and(|time| *time > now);
        !early && self.running.insert(key)
    }

    pub(super) fn end(&mut self, key: K, ended: Ended, now: Instant) {
        self.running.remove(&key);
        let wait = match ended {
            Ended::Done => return,
            Ended::Again => Duration::from_millis(200),
            Ended::Refused => Duration::from_secs(1),
        };
        self.not_before.insert(key, now.after(wait));
    }
}

/// How a step ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Done,
    Again,
    Refused,
}
