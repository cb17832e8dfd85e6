//! Events and failovers, streamed from the leader. Any other node might be cut off and miss them.

use crate::view::to_json;
use axum::body::Bytes;
use client::Client;
use client::api::{Event, FailoverStep, Node};
use client::record::{Failover, STEPS, learn};
use core::time::Duration;
use serde_json::{Value, json};
use std::collections::VecDeque;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How many of the most recent events and failovers are kept.
const EVENTS: usize = 256;
const FAILOVERS: usize = 128;
/// How long the first request waits for the first events.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Log {
    /// Increases with each change.
    revision: u64,
    events: VecDeque<Event>,
    failovers: Vec<Failover>,
}

impl Log {
    fn add(&mut self, event: Event) {
        self.revision += 1;
        if !learn(&mut self.failovers, &event) {
            self.events.push_front(event);
            self.events.truncate(EVENTS);
        } else if self.failovers.len() > FAILOVERS {
            self.failovers.remove(0);
        }
    }
}

#[derive(Default)]
pub struct Journal {
    log: watch::Sender<Log>,
    /// The node that events are streamed from, and the task that receives them.
    source: Mutex<Option<(u64, JoinHandle<()>)>>,
}

impl Journal {
    /// Streams events from `leader`, unless that stream is already open.
    pub async fn follow(&self, cluster: &Client, leader: &Node) {
        let mut source = self.source.lock().await;
        match &*source {
            Some((node, task)) if *node == leader.node && !task.is_finished() => return,
            Some((_, task)) => task.abort(),
            None => {}
        }
        let mut changes = self.log.subscribe();
        let listening = listen(cluster.clone(), leader.control_address.clone(), self.log.clone());
        let task = tokio::spawn(async move {
            if let Err(error) = listening.await {
                tracing::debug!(%error, "web: cannot stream events from the leader");
            }
        });
        *source = Some((leader.node, task));
        // Later events are fetched by the next poll.
        let _ = timeout(FIRST_EVENT_TIMEOUT, changes.changed()).await;
    }

    /// Includes the time of the newest event, because another controller may have the same count.
    pub fn revision(&self) -> String {
        let log = self.log.borrow();
        format!("{}-{}", log.revision, log.events.front().map_or(0, |event| event.unix_ms))
    }

    /// Events and failovers, the newest first.
    pub fn to_json(&self) -> Bytes {
        let log = self.log.borrow();
        let events: Vec<Value> = log.events.iter().map(event).collect();
        let failovers: Vec<Value> = log.failovers.iter().rev().map(failover).collect();
        to_json(&json!({"events": events, "failovers": failovers}))
    }
}

async fn listen(
    cluster: Client,
    address: String,
    log: watch::Sender<Log>,
) -> Result<(), client::Error> {
    let node = Client::new([address])?.with_credentials(cluster.credentials());
    let mut events = node.watch_events(0, "").await?;
    // The node resends all events that it has. Failover steps are deduplicated anyway.
    log.send_if_modified(|log| {
        log.events.clear();
        false
    });
    while let Ok(Some(event)) = events.message().await {
        log.send_modify(|log| log.add(event));
    }
    Ok(())
}

fn event(event: &Event) -> Value {
    json!({
        "unix_ms": event.unix_ms,
        "kind": event.name(),
        "volume_id": event.volume_id,
        "volume": event.volume,
        "node": event.node_name,
        "message": event.message,
    })
}

fn failover(failover: &Failover) -> Value {
    let step =
        |step: FailoverStep| Some(json!({"step": step.name(), "seconds": failover.seconds(step)?}));
    json!({
        "volume_id": failover.volume_id,
        "from": failover.from(),
        "to": failover.to(),
        "begun_ms": failover.begun(),
        "steps": STEPS.into_iter().filter_map(step).collect::<Vec<_>>(),
    })
}
