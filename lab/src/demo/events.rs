//! Watches the cluster's events on a surviving node, to learn when each step of a failover was
//! committed.

use anyhow::{Context as _, Result};
use client::Client;
use client::api::{Event, EventKind};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use types::Instant;

/// Collects events in the background until dropped.
pub struct Watcher {
    events: watch::Receiver<Vec<Event>>,
    task: JoinHandle<()>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watcher {
    /// Starts collecting the events of the replicator behind `client`.
    #[must_use]
    pub fn start(client: Client) -> Self {
        let (sender, events) = watch::channel(Vec::new());
        let task = tokio::spawn(async move {
            let mut after = 0;
            loop {
                if let Ok(mut stream) = client.watch_events(after, "").await {
                    while let Ok(Some(event)) = stream.message().await {
                        after = after.max(event.index);
                        sender.send_modify(|events| events.push(event));
                    }
                }
                sleep(Duration::from_millis(100)).await;
            }
        });
        Self { events, task }
    }

    /// Returns the time of the latest matching event received so far, or zero if there is none or
    /// it predates the replicator's start.
    pub fn last(&self, matches: impl Fn(&Event) -> bool) -> Instant {
        let events = self.events.borrow();
        Instant(events.iter().rfind(|event| matches(event)).map_or(0, |event| event.boottime_ns))
    }

    /// Waits for the first event of `kind` after `since` that `matches`, and returns the time at
    /// which the watched node applied it.
    ///
    /// # Errors
    /// If no such event arrives within `limit`.
    pub async fn wait_for(
        &mut self,
        kind: EventKind,
        since: Instant,
        limit: Duration,
        matches: impl Fn(&Event) -> bool,
    ) -> Result<Instant> {
        let expected =
            |event: &&Event| event.kind() == kind && event.boottime_ns > since.0 && matches(event);
        let find =
            |events: &Vec<Event>| events.iter().find(expected).map(|event| event.boottime_ns);
        let waiting = self.events.wait_for(|events| find(events).is_some());
        let late = || format!("no {kind:?} event within {limit:?}");
        let seen = timeout(limit, waiting).await.with_context(late)?.with_context(late)?;
        find(&seen).map(Instant).with_context(late)
    }

    /// Waits until `volume` has been fenced, sealed and attached again after `since`, and returns
    /// those three times.
    ///
    /// # Errors
    /// If one of the events does not arrive within `limit`.
    pub async fn wait_for_failover(
        &mut self,
        volume: &str,
        since: Instant,
        limit: Duration,
    ) -> Result<[Instant; 3]> {
        let of_volume = |event: &Event| event.volume_id == volume;
        Ok([
            self.wait_for(EventKind::Fenced, since, limit, of_volume).await?,
            self.wait_for(EventKind::Sealed, since, limit, of_volume).await?,
            self.wait_for(EventKind::Attached, since, limit, of_volume).await?,
        ])
    }
}
