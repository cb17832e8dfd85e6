//! Follows the cluster's events, so that a round begins as soon as a failover can take its next step.
//!
//! No decision depends on an event. Without the stream, the controller only polls.

use client::Client;
use client::api::EventKind;
use core::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const RECONNECT_BACKOFF: Duration = Duration::from_secs(1);

/// How many events have arrived.
#[derive(Clone, Copy, Default)]
struct Counts {
    steps: u64,
    nodes_down: u64,
}

/// The stream is closed when this is dropped.
pub struct Wakeups {
    counts: watch::Receiver<Counts>,
    /// The counts when the last observation began or the last wait ended, whichever was later.
    observed: Counts,
    _stream: JoinSet<()>,
}

impl Wakeups {
    /// Follows the first endpoint of `cluster` that responds, which is the replicator on this node.
    pub fn start(cluster: Client) -> Self {
        let (sender, counts) = watch::channel(Counts::default());
        let mut stream = JoinSet::new();
        stream.spawn(follow(cluster, sender));
        Self { counts, observed: Counts::default(), _stream: stream }
    }

    /// Runs `observation`, or gives it up if a node goes down meanwhile. It may be waiting for that node.
    pub async fn unless_node_fails<T>(
        &mut self,
        observation: impl Future<Output = T>,
    ) -> Option<T> {
        self.observed = *self.counts.borrow();
        let known = self.observed.nodes_down;
        let failure =
            async { self.counts.wait_for(|counts| counts.nodes_down != known).await.is_ok() };
        tokio::select! {
            biased;
            result = observation => Some(result),
            true = failure => None,
        }
    }

    /// Waits for at most `limit`, until there is an event that the last observation may have missed.
    pub async fn wait(&mut self, limit: Duration) {
        let known = self.observed.steps;
        let _ = timeout(limit, self.counts.wait_for(|counts| counts.steps != known)).await;
        // The next round may end before it observes anything.
        self.observed = *self.counts.borrow();
    }
}

async fn follow(cluster: Client, counts: watch::Sender<Counts>) {
    let mut last_index = 0;
    loop {
        if let Ok(mut events) = cluster.watch_events(last_index, "").await {
            while let Ok(Some(event)) = events.message().await {
                last_index = last_index.max(event.index);
                record(event.kind(), &cluster, &counts);
            }
        }
        sleep(RECONNECT_BACKOFF).await;
    }
}

fn record(kind: EventKind, cluster: &Client, counts: &watch::Sender<Counts>) {
    match kind {
        EventKind::NodeDown => {
            // The client may still take that node for the leader.
            cluster.set_leader(None);
            counts.send_modify(|counts| {
                counts.steps += 1;
                counts.nodes_down += 1;
            });
        }
        EventKind::Fenced
        | EventKind::Sealed
        | EventKind::ClientLeft
        | EventKind::MigrationEnded => {
            counts.send_modify(|counts| counts.steps += 1);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Endpoint;
    use core::future::{pending, ready};
    use futures::FutureExt as _;

    const FOREVER: Duration = Duration::from_secs(86_400);

    fn wakeups() -> (watch::Sender<Counts>, Wakeups) {
        let (sender, counts) = watch::channel(Counts::default());
        (sender, Wakeups { counts, observed: Counts::default(), _stream: JoinSet::new() })
    }

    #[tokio::test]
    async fn step_since_the_last_observation_ends_the_wait() {
        let (counts, mut wakeups) = wakeups();
        let cluster = Client::of(Vec::new());
        record(EventKind::VolumeCreated, &cluster, &counts);
        assert_eq!(wakeups.wait(FOREVER).now_or_never(), None);
        record(EventKind::Sealed, &cluster, &counts);
        assert_eq!(wakeups.wait(FOREVER).now_or_never(), Some(()));
        assert_eq!(wakeups.wait(FOREVER).now_or_never(), None, "an event ends only one wait");
        record(EventKind::Sealed, &cluster, &counts);
        wakeups.unless_node_fails(ready(())).await;
        assert_eq!(wakeups.wait(FOREVER).now_or_never(), None);
    }

    #[tokio::test]
    async fn failure_of_a_node_ends_a_call_to_the_old_leader() {
        let (counts, mut wakeups) = wakeups();
        let cluster = Client::of(Vec::new());
        cluster.set_leader(Some(Endpoint::Tcp(([10, 0, 0, 1], 7420).into())));
        let call = async {
            record(EventKind::NodeDown, &cluster, &counts);
            pending::<()>().await;
        };
        assert_eq!(wakeups.unless_node_fails(call).now_or_never(), Some(None));
        assert_eq!(cluster.leader(), None);
    }
}
