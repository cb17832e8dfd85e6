//! The node's event log, which merges events committed in Raft with local ones.

use crate::events::notices::Notices;
use crate::raft::MetaHandle;
use client::api::{self, EventKind};
use core::time::Duration;
use runtime::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use types::{Epoch, NodeId, VolumeId};

/// Capacity of the log; older events are dropped.
const CAPACITY: usize = 2048;
/// Each kind of refusal is logged at most once in this interval.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(60);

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
    /// When each kind of refusal was last logged.
    refusals: BTreeMap<EventKind, Instant>,
}

impl Events {
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        let log = Arc::default();
        let notices = Notices::default();
        Self { node, log, notices, grown: watch::Sender::new(0) }
    }

    /// Logs an event that this node has just observed.
    pub fn local(
        &self,
        kind: EventKind,
        volume: Option<VolumeId>,
        epoch: Option<Epoch>,
        message: &str,
    ) {
        self.local_at(crate::clock::unix_ms(), kind, volume, epoch, message);
    }

    /// Like [`Self::local`], but rate-limited, because remote callers can cause refusals at will
    /// and must not flood the log.
    pub fn refusal(&self, kind: EventKind, message: &str) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        if log.refusals.get(&kind).is_none_or(|at| at.elapsed() >= REFUSAL_INTERVAL) {
            log.refusals.insert(kind, Instant::now());
            drop(log);
            self.local(kind, None, None, message);
        }
    }

    /// Whether an event of the last minute has this message.
    #[must_use]
    pub fn has_recent(&self, message: &str) -> bool {
        let since = crate::clock::unix_time().saturating_sub(REFUSAL_INTERVAL);
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        log.events
            .iter()
            .any(|event| Duration::from_millis(event.unix_ms) >= since && event.message == message)
    }

    /// The message of the last event of `kind`, unless it is older than `age`.
    #[must_use]
    pub fn last_within(&self, kind: EventKind, age: Duration) -> Option<String> {
        let since = crate::clock::unix_time().saturating_sub(age);
        let log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        let last = log.events.iter().rfind(|event| event.kind() == kind)?;
        (Duration::from_millis(last.unix_ms) >= since).then(|| last.message.clone())
    }

    /// Like [`Self::local`], with an explicit time.
    pub fn local_at(
        &self,
        unix_ms: u64,
        kind: EventKind,
        volume: Option<VolumeId>,
        epoch: Option<Epoch>,
        message: &str,
    ) {
        self.push_local(self.local_event(unix_ms, kind, volume, epoch, message));
    }

    fn push_local(&self, event: api::Event) {
        tracing::info!(
            node = %self.node,
            volume = (!event.volume_id.is_empty()).then_some(tracing::field::display(&event.volume_id)),
            epoch = (event.epoch != 0).then_some(event.epoch),
            event = event.name(),
            "{}",
            event.message
        );
        self.push(event);
    }

    fn local_event(
        &self,
        unix_ms: u64,
        kind: EventKind,
        volume: Option<VolumeId>,
        epoch: Option<Epoch>,
        message: &str,
    ) -> api::Event {
        api::Event {
            index: 0,
            kind: kind.into(),
            volume_id: volume.map(|volume| volume.to_string()).unwrap_or_default(),
            node: self.node.0,
            epoch: epoch.unwrap_or_default().0,
            message: message.to_owned(),
            boottime_ns: crate::clock::boottime().0,
            unix_ms,
            ..api::Event::default()
        }
    }

    /// Publishes a notice, which the caller has validated; see `Report` in control.proto.
    pub fn report(&self, notice: api::Notice) {
        if self.notices.add(notice.clone(), crate::clock::system_time()) {
            let now = crate::clock::unix_ms();
            let volume = notice.volume_id.parse().ok();
            let event = self.local_event(now, EventKind::Notice, volume, None, &notice.message);
            self.push_local(api::Event { reason: notice.reason, ..event });
        }
    }

    /// The notices of the last ten minutes.
    #[must_use]
    pub fn notices(&self) -> Vec<api::Notice> {
        self.notices.recent(crate::clock::system_time())
    }

    /// Logs each message from `messages` as an event of this node, until the channel closes.
    pub async fn forward(self, kind: EventKind, mut messages: UnboundedReceiver<String>) {
        while let Some(message) = messages.recv().await {
            self.local(kind, None, None, &message);
        }
    }

    fn push(&self, mut event: api::Event) {
        let mut log = self.log.lock().unwrap_or_else(PoisonError::into_inner);
        // The event must keep the volume's name when the volume has been deleted.
        if event.volume.is_empty()
            && !event.volume_id.is_empty()
            && let Some(earlier) =
                log.events.iter().rfind(|earlier| earlier.volume_id == event.volume_id)
        {
            event.volume.clone_from(&earlier.volume);
        }
        log.events.push_back(event);
        if log.events.len() > CAPACITY {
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

    /// A cursor before the `last` most recent events that match `wanted`. It stops at the current
    /// end of the log.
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

    /// Copies committed events into the log, forever. Events applied before this call have a
    /// `boottime_ns` of 0.
    pub async fn follow(self, meta: MetaHandle) {
        let begun = meta.state().applied;
        let mut events = meta.events(0);
        while let Some(event) = events.next().await {
            let new = event.index > begun;
            let (kind, step) = committed_kind(event.kind);
            let state = meta.state();
            let volume = event.volume.and_then(|volume| state.volumes.get(&volume));
            self.push(api::Event {
                volume: volume.map(|volume| volume.label().to_owned()).unwrap_or_default(),
                index: event.index,
                kind: kind.into(),
                step: step.into(),
                volume_id: event.volume.map(|volume| volume.to_string()).unwrap_or_default(),
                node: event.node.unwrap_or_default().0,
                epoch: event.epoch.unwrap_or_default().0,
                message: match volume {
                    Some(volume) => with_labels(event.message, volume),
                    None => event.message,
                },
                boottime_ns: if new { crate::clock::boottime().0 } else { 0 },
                unix_ms: event.unix_ms,
                ..api::Event::default()
            });
        }
    }
}

/// Names `volume` in `message` by its claim, and each of its replicas by its node.
fn with_labels(mut message: String, volume: &metadata::Volume) -> String {
    for replica in volume.replicas.values() {
        let by_node = format!("replica on node {}", replica.node);
        message = message.replace(&format!("replica {}", replica.replica), &by_node);
    }
    message.replace(&format!("{:?}", volume.name), &format!("{:?}", volume.label()))
}

/// The API's kind and failover step for an event that was committed in Raft.
fn committed_kind(kind: metadata::EventKind) -> (EventKind, api::FailoverStep) {
    use metadata::{EventKind as Kind, FailoverStep as Step};
    let kind = match kind {
        Kind::NodeRegistered => EventKind::NodeRegistered,
        Kind::NodeRemoved => EventKind::NodeRemoved,
        Kind::NodeDown => EventKind::NodeDown,
        Kind::NodeUp => EventKind::NodeUp,
        Kind::VolumeCreated => EventKind::VolumeCreated,
        Kind::VolumeReady => EventKind::VolumeReady,
        Kind::VolumeDeleted => EventKind::VolumeDeleted,
        Kind::VolumeExpanded => EventKind::VolumeExpanded,
        Kind::VolumeModified => EventKind::VolumeModified,
        Kind::Attaching => EventKind::Attaching,
        Kind::Attached => EventKind::Attached,
        Kind::Detached => EventKind::Detached,
        Kind::Fenced => EventKind::Fenced,
        Kind::Sealed => EventKind::Sealed,
        Kind::IsrShrunk => EventKind::IsrShrunk,
        Kind::IsrGrown => EventKind::IsrGrown,
        Kind::ReplicaRestored => EventKind::ReplicaRestored,
        Kind::ResyncPaused => EventKind::ResyncPaused,
        Kind::ResyncResumed => EventKind::ResyncResumed,
        Kind::PopulateAborted => EventKind::PopulateAborted,
        Kind::PoolReplaced => EventKind::PoolReplaced,
        Kind::PoolChanged => EventKind::PoolChanged,
        Kind::UpgradeFinalized => EventKind::UpgradeFinalized,
        Kind::ClientJoined => EventKind::ClientJoined,
        Kind::ClientLeft => EventKind::ClientLeft,
        Kind::ClientFenced => EventKind::ClientFenced,
        Kind::MigrationBegan => EventKind::MigrationBegan,
        Kind::MigrationEnded => EventKind::MigrationEnded,
        Kind::ReplicaFailed => EventKind::ReplicaFailed,
        Kind::ReplicaAdded => EventKind::ReplicaAdded,
        Kind::ReplicaRemoved => EventKind::ReplicaRemoved,
        Kind::RevertBegun => EventKind::RevertBegun,
        Kind::VolumeReverted => EventKind::VolumeReverted,
        Kind::VolumePopulated => EventKind::VolumePopulated,
        Kind::VolumeSnapshotsOnly => EventKind::VolumeSnapshotsOnly,
        Kind::SnapshotBegun => EventKind::SnapshotBegun,
        Kind::SnapshotTaken => EventKind::SnapshotTaken,
        Kind::SnapshotAborted => EventKind::SnapshotAborted,
        Kind::SnapshotDeleted => EventKind::SnapshotDeleted,
        Kind::SnapshotLost => EventKind::SnapshotLost,
        Kind::Action => EventKind::Action,
        Kind::Failover(step) => {
            let step = match step {
                Step::LastHeartbeat => api::FailoverStep::LastHeartbeat,
                Step::Down => api::FailoverStep::NodeDown,
                Step::Fenced => api::FailoverStep::Fenced,
                Step::Sealed => api::FailoverStep::Sealed,
                Step::Moved => api::FailoverStep::PodDeleted,
                Step::Attached => api::FailoverStep::Attached,
                Step::Written => api::FailoverStep::FirstWrite,
            };
            return (EventKind::Failover, step);
        }
    };
    (kind, api::FailoverStep::Unspecified)
}

/// A cursor into the log.
pub struct Reader {
    log: Arc<Mutex<Log>>,
    grown: watch::Receiver<u64>,
    next: u64,
    end: u64,
}

impl Reader {
    /// Waits for the next event; `None` at the cursor's end, or when the log is gone.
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
    async fn reader_returns_retained_events_in_order_then_waits() {
        let events = Events::new(NodeId(1));
        for number in 0..CAPACITY + 10 {
            events.local(EventKind::PoolFull, None, None, &number.to_string());
        }
        let mut reader = events.reader();
        for number in 10..CAPACITY + 10 {
            assert_eq!(reader.next().await.unwrap().message, number.to_string());
        }
        let mut tail = events.tail(2, |event| event.message.ends_with('7'));
        for number in CAPACITY - 1..CAPACITY + 10 {
            assert_eq!(tail.next().await.unwrap().message, number.to_string());
        }
        assert_eq!(tail.next().await, None);
        let waiting = tokio::spawn(async move { reader.next().await });
        tokio::task::yield_now().await;
        events.local(EventKind::PoolFull, Some(VolumeId::default()), Some(Epoch(3)), "late");
        let event = waiting.await.unwrap().unwrap();
        assert_eq!((event.message.as_str(), event.epoch, event.index), ("late", 3, 0));
        assert!(event.boottime_ns > 0 && event.unix_ms > 0);
    }
}
