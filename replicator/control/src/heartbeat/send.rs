//! Sends this node's heartbeats to the Raft leader.

use super::part::Heartbeat;
use crate::clock::until_next;
use crate::node::Node;
use crate::reports::job_reports;
use client::api::{HeartbeatRequest, HeartbeatResponse, SpaceVersion, VolumeSpace};
use core::sync::atomic::Ordering;
use core::time::Duration;
use futures::future::join_all;
use policy::capacity::{NodePools, Pool};
use policy::jobs;
use policy::liveness::HEARTBEAT_INTERVAL;
use policy::usage::{Report, Reporter};
use runtime::{Instant, sleep_until};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::PoolStats;
use types::{PoolId, VolumeId};

/// Grace period requested for a restart, in seconds. It is short because it delays the failover if
/// the node does not return; the next daemon usually starts within a few seconds.
const RESTART_GRACE_SECONDS: u32 = 15;

/// Kept short, so that the next heartbeat can find a new leader.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(900);

/// The longest time for which the replicas are not listed. One may allocate exactly what another frees.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// Measures the usage of the open pools, unless their totals and the state suggest no change.
#[derive(Default)]
struct Meter {
    last: Option<Measurement>,
}

/// The circumstances of a measurement.
struct Measurement {
    totals: Vec<PoolTotals>,
    applied: u64,
    at: Instant,
}

/// The figures of a pool that are known without listing its replicas.
#[derive(PartialEq, Eq)]
struct PoolTotals {
    pool: PoolId,
    free: u64,
    provisioned: u64,
    backing_full: bool,
}

impl PoolTotals {
    const fn of(stats: &PoolStats) -> Self {
        let PoolStats { pool, free, provisioned, backing_full, .. } = *stats;
        Self { pool, free, provisioned, backing_full }
    }
}

impl Meter {
    /// `None` if the last measurement still holds.
    async fn measure(&mut self, heartbeat: &Heartbeat) -> Option<NodePools> {
        let node = &heartbeat.node;
        let threads = heartbeat.pools.threads().into_iter();
        let stats = threads.map(|thread| async move { Some((thread.pool().await.ok()?, thread)) });
        let open: Vec<_> = join_all(stats).await.into_iter().flatten().collect();
        let totals: Vec<_> = open.iter().map(|(stats, _)| PoolTotals::of(stats)).collect();
        let applied = node.meta.state().applied;
        if let Some(last) = &self.last
            && last.totals == totals
            && last.applied == applied
            && last.at.elapsed() < MEASURE_INTERVAL
        {
            return None;
        }
        self.last = Some(Measurement { totals, applied, at: Instant::now() });
        let usage = open.into_iter().map(|(_, thread)| async move {
            // Asked together, so that the free space and the allocations are of one moment.
            let (stats, replicas) = tokio::try_join!(thread.pool(), thread.replicas()).ok()?;
            Some((stats.pool, Pool::of(&stats, &replicas)))
        });
        Some(join_all(usage).await.into_iter().flatten().collect())
    }
}

/// Sends heartbeats forever. The leader records its own directly in its heartbeat table.
///
/// The leader goes by the heartbeat that arrives last, so only this task sends them, one at a time.
pub(super) async fn run(heartbeat: Arc<Heartbeat>) {
    let mut sender = Sender::new();
    loop {
        tokio::select! {
            biased;
            () = heartbeat.send_now.notified() => {}
            () = sleep_until(sender.due) => {}
        }
        sender.send(&heartbeat).await;
    }
}

/// What one heartbeat leaves for the next.
struct Sender {
    /// When the next heartbeat is sent.
    due: Instant,
    meter: Meter,
    /// Reduces the usage to what has changed since the last report, if the leader accepted that.
    reporter: Reporter,
    /// The version of the volumes' space in the leader's last answer.
    space_version: Option<SpaceVersion>,
    last_delivery: Delivery,
}

/// What became of a heartbeat to another node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// None has ended since this node started or was the leader.
    Unknown,
    Delivered,
    Failed,
}

impl Sender {
    fn new() -> Self {
        Self {
            due: Instant::now(),
            meter: Meter::default(),
            reporter: Reporter::default(),
            space_version: None,
            last_delivery: Delivery::Unknown,
        }
    }

    /// Sends one heartbeat unless this node is suspended, and sets when the next is due.
    async fn send(&mut self, heartbeat: &Heartbeat) {
        let node = &heartbeat.node;
        let pace = node.meta.state().pace();
        self.due = Instant::now() + until_next(pace.scale(HEARTBEAT_INTERVAL));
        if node.meta.is_suspended() {
            return;
        }
        let measured = self.meter.measure(heartbeat).await;
        let usage = self.reporter.report(measured);
        if node.proposer.leads() {
            let answer = record_locally(heartbeat, usage, self.space_version);
            self.apply_answer(heartbeat, &answer);
            self.last_delivery = Delivery::Unknown;
        } else {
            self.send_to_leader(heartbeat, usage, pace.scale(HEARTBEAT_TIMEOUT)).await;
        }
    }

    /// Calls the leader, which is another node. If the leader changes first, the call is abandoned and
    /// the next heartbeat is due at once.
    async fn send_to_leader(&mut self, heartbeat: &Heartbeat, usage: Report, timeout: Duration) {
        let node = &heartbeat.node;
        let request = request(heartbeat, &usage, self.space_version);
        let announces_restart = request.returns_within_seconds > 0;
        let peers = node.proposer.peers(timeout);
        let answer = tokio::select! {
            biased;
            answer = peers.heartbeat(request) => answer,
            // The call may be waiting for a leader that is down, while its successor counts our silence.
            () = node.meta.next_leader() => {
                self.due = Instant::now();
                return;
            }
        };
        if let Ok(answer) = &answer {
            self.apply_answer(heartbeat, answer);
            if announces_restart {
                heartbeat.has_grace_period.send_replace(true);
            }
        }
        if let Err(error) = &answer {
            heartbeat.identities.observe(error);
        }
        log_delivery(node, &answer, self.last_delivery);
        self.last_delivery = if answer.is_ok() { Delivery::Delivered } else { Delivery::Failed };
        heartbeat.reaches_leader.store(answer.is_ok(), Ordering::Relaxed);
    }

    /// Takes note of the leader's answer, whether the leader is this node or another.
    fn apply_answer(&mut self, heartbeat: &Heartbeat, answer: &HeartbeatResponse) {
        if answer.usage_accepted {
            self.reporter.acknowledge();
        } else {
            // A new leader places nothing here until it has the complete usage.
            self.due = Instant::now();
        }
        if answer.space_version != self.space_version {
            self.space_version = answer.space_version;
            heartbeat.reports.volume_spaces.set(parse_spaces(&answer.volume_space));
        }
    }
}

/// Skips an entry whose id cannot be read.
fn parse_spaces(spaces: &[VolumeSpace]) -> BTreeMap<VolumeId, u64> {
    spaces.iter().filter_map(|space| Some((space.volume_id.parse().ok()?, space.bytes))).collect()
}

/// Logs only when the result changes, not for every heartbeat.
fn log_delivery(
    node: &Node,
    answer: &Result<HeartbeatResponse, client::Error>,
    previous: Delivery,
) {
    match answer {
        Ok(answer) if answer.was_down => {
            tracing::warn!(node = %node.config.node, "the leader had marked this node down; it is now up again");
        }
        Ok(_) if previous != Delivery::Delivered => {
            tracing::info!(node = %node.config.node, "heartbeats reach the leader");
        }
        Err(error) if previous != Delivery::Failed => {
            tracing::warn!(node = %node.config.node, %error, "heartbeats do not reach the leader");
        }
        _ => {}
    }
}

/// Records the leader's own heartbeat, and answers it.
fn record_locally(
    heartbeat: &Heartbeat,
    usage: Report,
    space_version: Option<SpaceVersion>,
) -> HeartbeatResponse {
    let reports = &heartbeat.reports;
    let table = &reports.heartbeats;
    let here = heartbeat.node.config.node;
    let usage_accepted =
        table.record(heartbeat.pools.node_info(), usage, &reports.paths.broken.borrow());
    table.note_failed(here, heartbeat.attacher.failed());
    table.record_jobs(jobs::Reporter::Node(here), job_reports::parse(&reports.jobs.current()));
    let space = table.volume_space(&heartbeat.node.meta.state(), here, space_version);
    HeartbeatResponse { usage_accepted, ..space }
}

fn request(
    heartbeat: &Heartbeat,
    usage: &Report,
    space_version: Option<SpaceVersion>,
) -> HeartbeatRequest {
    let node = &heartbeat.node;
    let (digest_index, digest) =
        heartbeat.digest.borrow().map_or((0, 0), |digest| (digest.applied, digest.hash));
    HeartbeatRequest {
        digest_index,
        digest,
        jobs: heartbeat.reports.jobs.current(),
        cluster_id: node.config.cluster.to_string(),
        node: node.config.node.0,
        info: metadata::encode(&heartbeat.pools.node_info()).unwrap_or_default(),
        returns_within_seconds: if node.restarting() { RESTART_GRACE_SECONDS } else { 0 },
        usage: metadata::encode(usage).unwrap_or_default(),
        space_version,
        broken_paths: heartbeat.reports.paths.broken.borrow().clone(),
        failed_volumes: heartbeat.attacher.failed().iter().map(ToString::to_string).collect(),
    }
}
