//! Events for operators: those of the applied state, and those that only this node saw.

use super::notices::Notices;
use crate::meta::MetaHandle;
use client::api;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use types::{Epoch, NodeId, VolumeId};

/// Events that are remembered; older ones are forgotten.
const KEPT: usize = 2048;
/// Each kind of refusal is told once in this time.
const QUIET: Duration = Duration::from_secs(60);

/// The event log of this node; cheap to clone.
#[derive(Clone)]
pub struct Events {
    node: NodeId,
    log: Arc<Mutex<Log>>,
    notices: Notices,
    /// Number of events ever logged.
    grown: watch::Sender<u64>,
}

#[derive(Default)]
struct Log {
    events: VecDeque<api::Event>,
    /// Number of the first event in `events`.
    first: u64,
    /// When each kind of refusal was last told.
    refusals: BTreeMap<&'static str, Instant>,
}

impl Events {
    /// Empty.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        let (log, notices) = (Arc::default(), Notices::default());
        Self { node, log, notices, grown: watch::Sender::new(0) }
    }

    /// Something that only this node saw, just now.
    pub fn local(&self, kind: &str, volume: Option<VolumeId>, epoch: Option<Epoch>, message: &str) {
        self.local_at(hostio::clock::unix_ms(), kind, volume, epoch, message);
    }

    /// As [`Self::local`] for what others can cause at will: it must not push all else out.
    pub fn refusal(&self, kind: &'static str, message: &str) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        if log.refusals.get(kind).is_none_or(|at| at.elapsed() >= QUIET) {
            log.refusals.insert(kind, Instant::now());
            drop(log);
            self.local(kind, None, None, message);
        }
    }

    /// As [`Self::local`], at another time.
    pub fn local_at(
        &self,
        unix_ms: u64,
        kind: &str,
        volume: Option<VolumeId>,
        epoch: Option<Epoch>,
        message: &str,
    ) {
        tracing::info!(
            node = %self.node,
            volume = volume.map(tracing::field::display),
            epoch = epoch.map(tracing::field::display),
            event = kind,
            "{message}"
        );
        self.push(api::Event {
            index: 0,
            kind: kind.to_owned(),
            volume_id: volume.map(|volume| volume.to_string()).unwrap_or_default(),
            node: self.node.0,
            epoch: epoch.unwrap_or_default().0,
            message: message.to_owned(),
            boottime_ns: hostio::clock::boottime().0,
            unix_ms,
            ..api::Event::default()
        });
    }

    /// Something that people should hear of, also through Kubernetes: see `Report` in control.proto. Checked by the caller.
    pub fn report(&self, notice: api::Notice) {
        if self.notices.add(notice.clone(), SystemTime::now()) {
            self.local(&notice.reason, notice.volume_id.parse().ok(), None, &notice.message);
        }
    }

    /// What was reported within the last ten minutes.
    #[must_use]
    pub fn notices(&self) -> Vec<api::Notice> {
        self.notices.recent(SystemTime::now())
    }

    /// What others of this process have to say of this node, one sentence at a time, until they end.
    pub async fn tell(self, kind: &'static str, mut messages: UnboundedReceiver<String>) {
        while let Some(message) = messages.recv().await {
            self.local(kind, None, None, &message);
        }
    }

    fn push(&self, event: api::Event) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.events.push_back(event);
        if log.events.len() > KEPT {
            log.events.pop_front();
            log.first += 1;
        }
        let grown = log.first + log.events.len() as u64;
        drop(log);
        self.grown.send_replace(grown);
    }

    /// A cursor before the oldest event.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader { log: Arc::clone(&self.log), grown: self.grown.subscribe(), next: 0, end: u64::MAX }
    }

    /// A cursor before the `last` newest events that are `wanted`, which ends where the log ends now.
    pub fn tail(&self, last: usize, wanted: impl Fn(&api::Event) -> bool) -> Reader {
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = log.events.iter().enumerate().rev().filter(|(_, event)| wanted(event));
        let from = newest.take(last).last().map_or(log.events.len(), |(at, _)| at);
        Reader {
            next: log.first + from as u64,
            end: log.first + log.events.len() as u64,
            ..self.reader()
        }
    }

    /// Takes over the events of the applied state as they come, for ever. Those that were applied
    /// before this began have no known time since the boot, given as 0.
    pub async fn follow(self, meta: MetaHandle) {
        let begun = meta.state().applied;
        let mut events = meta.events(0);
        while let Some(event) = events.next().await {
            let new = event.index > begun;
            self.push(api::Event {
                index: event.index,
                kind: event.kind.as_str().to_owned(),
                volume_id: event.volume.map(|volume| volume.to_string()).unwrap_or_default(),
                node: event.node.unwrap_or_default().0,
                epoch: event.epoch.unwrap_or_default().0,
                message: event.message,
                boottime_ns: if new { hostio::clock::boottime().0 } else { 0 },
                unix_ms: event.unix_ms,
                ..api::Event::default()
            });
        }
    }
}

/// Reads the log from somewhere on.
pub struct Reader {
    log: Arc<Mutex<Log>>,
    grown: watch::Receiver<u64>,
    next: u64,
    end: u64,
}

impl Reader {
    /// The next event, waiting for it; `None` at its end, or when the log is gone.
    pub async fn next(&mut self) -> Option<api::Event> {
        loop {
            {
                let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
                self.next = self.next.max(log.first);
                if self.next >= self.end {
                    return None;
                }
                let at = usize::try_from(self.next - log.first).unwrap_or(usize::MAX);
                if let Some(event) = log.events.get(at) {
                    self.next += 1;
                    return Some(event.clone());
                }
            }
            self.grown.changed().await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn readers_get_everything_that_is_kept_in_order_and_wait_for_more() {
        let events = Events::new(NodeId(1));
        for number in 0..KEPT + 10 {
            events.local("test", None, None, &number.to_string());
        }
        let mut reader = events.reader();
        for number in 10..KEPT + 10 {
            assert_eq!(reader.next().await.unwrap().message, number.to_string());
        }
        let mut tail = events.tail(2, |event| event.message.ends_with('7'));
        for number in KEPT - 1..KEPT + 10 {
            assert_eq!(tail.next().await.unwrap().message, number.to_string());
        }
        assert_eq!(tail.next().await, None);
        let waiting = tokio::spawn(async move { reader.next().await });
        tokio::task::yield_now().await;
        events.local("test", Some(VolumeId::default()), Some(Epoch(3)), "late");
        let event = waiting.await.unwrap().unwrap();
        assert_eq!((event.message.as_str(), event.epoch, event.index), ("late", 3, 0));
        assert!(event.boottime_ns > 0 && event.unix_ms > 0);
    }
}
