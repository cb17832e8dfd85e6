//! Queries the leader and all nodes concurrently, so that a hung node delays no other response.

use crate::contents::{Contents, NEARLY_FULL_PERCENT};
use crate::diagnosis::diagnose;
use crate::finding::MAX_NAMED;
use crate::kubernetes::Kubernetes;
use crate::observation::{Observation, Progress};
use crate::resolver::NodeResolver;
use client::Client;
use client::api::{
    ClusterView, Event, GetClusterResponse, GetNodeResponse, Node, NodeState, Pool, RaftRole, Task,
};
use client::backup::BASE_PREFIX;
use futures::FutureExt as _;
use futures::future::{join_all, select_ok};
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep, sleep_until};

/// The default time limit of an observation. It is long enough for a Raft election.
pub const OBSERVE_TIMEOUT: Duration = Duration::from_millis(2500);
/// If the last known leader has not responded by then it may be hung, so the endpoints and all
/// voters are queried too.
const HEDGE_DELAY: Duration = Duration::from_millis(300);
/// The shortest interval over which [`Observer::add_speeds`] measures.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The contents of full pools are measured at most this often, which lists all snapshots.
const CONTENTS_INTERVAL: Duration = Duration::from_secs(10);

/// One node's response, and when it arrived.
struct Answer {
    report: GetNodeResponse,
    at: Instant,
    events: Vec<Event>,
}

/// Observes one cluster. Reuse it: it keeps connections open, and remembers task progress in order
/// to measure speeds.
pub struct Observer {
    client: Client,
    resolver: Arc<NodeResolver>,
    timeout: Duration,
    /// Whether an observation that has run out of time is repeated once.
    tries_twice: bool,
    events: u32,
    /// The last known node list.
    members: Vec<Node>,
    /// The id of the last known leader, or 0.
    leader: u64,
    tasks: Vec<(Task, Instant)>,
    /// The last measurement of full pools.
    contents: Option<(Instant, BTreeMap<String, Contents>)>,
}

impl Observer {
    /// An observer that reaches each node at its control address with the credentials of `client`,
    /// and requests no events.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            resolver: Arc::new(NodeResolver::new(&client)),
            client,
            timeout: OBSERVE_TIMEOUT,
            tries_twice: false,
            events: 0,
            members: Vec::new(),
            leader: 0,
            tasks: Vec::new(),
            contents: None,
        }
    }

    /// Uses `resolver` to reach individual nodes.
    #[must_use]
    pub fn with_resolver(self, resolver: Arc<NodeResolver>) -> Self {
        Self { resolver, ..self }
    }

    /// Sets the time limit of each observation.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Repeats an observation once if it has run out of time. A machine that is only busy for a moment
    /// then raises no alarm, and a node that has just failed is known to be down by then.
    #[must_use]
    pub fn with_second_try(self) -> Self {
        Self { tries_twice: true, ..self }
    }

    /// Requests this many recent events from each node.
    #[must_use]
    pub fn with_events(self, events: u32) -> Self {
        Self { events, ..self }
    }

    /// Observes the cluster with all its volumes. Failed requests are recorded in the result.
    pub async fn observe(&mut self) -> Observation {
        self.view(ClusterView::Full).await
    }

    /// Like [`Self::observe`], but omits healthy, idle volumes. It is cheaper and gives the same
    /// diagnosis.
    pub async fn observe_summary(&mut self) -> Observation {
        let mut seen = self.view(ClusterView::NeedsAttention).await;
        // A node may report a problem with a volume that the leader omitted. Fetch those for their
        // names and states.
        let findings = diagnose(&seen, &Kubernetes::default()).findings.into_iter();
        let troubled = findings.flat_map(|finding| finding.volumes.into_iter().take(MAX_NAMED));
        let busy = seen.progress.iter().map(|progress| progress.task.volume_id.clone());
        let attachments = seen.reports.values().flatten().flat_map(|report| &report.attachments);
        let failed = attachments.filter(|attachment| attachment.failed);
        let failed = failed.map(|attachment| attachment.volume_id.clone());
        let unlisted: BTreeSet<String> =
            troubled.chain(busy).chain(failed).filter(|id| seen.volume(id).is_none()).collect();
        let leader = seen.cluster.nodes.iter().find(|node| node.node == seen.cluster.leader);
        // The leader has just answered, though slowly if its own disk is the problem.
        if let Some(leader) = leader.filter(|_| !unlisted.is_empty())
            && let Ok(client) = self.client_of(leader, Instant::now() + self.timeout / 2).await
        {
            let found = join_all(unlisted.iter().map(|id| client.get_volume(id))).await;
            seen.cluster.volumes.extend(found.into_iter().flatten());
        }
        seen
    }

    /// Adds speeds to the tasks in `seen`, the latest observation, by querying their nodes again
    /// half a second after they responded. For callers that observe only once. Returns immediately
    /// if all speeds are known.
    pub async fn add_speeds(&mut self, seen: &mut Observation) {
        if seen.progress.iter().all(|progress| progress.bytes_per_second.is_some()) {
            return;
        }
        let Some(last) = self.tasks.iter().map(|(_, at)| *at).max() else { return };
        sleep_until(last + SAMPLE_INTERVAL).await;
        let end = Instant::now() + self.timeout / 10;
        let busy = self
            .members
            .iter()
            .filter(|node| seen.report(node.node).is_some_and(|r| !r.tasks.is_empty()));
        let answers = join_all(busy.map(|node| self.query_node(node, end))).await;
        if answers.iter().all(Result::is_ok) {
            seen.progress = self.measure(answers.iter().flatten());
        }
    }

    async fn view(&mut self, view: ClusterView) -> Observation {
        let begun = Instant::now();
        let seen = self.view_once(view).await;
        let lacks_answer = seen.leader_error.is_some() || seen.reports.values().any(Result::is_err);
        // The calls end a little before the limit, because their timeouts are rounded down.
        if self.tries_twice && lacks_answer && begun.elapsed() >= self.timeout * 3 / 4 {
            return self.view_once(view).await;
        }
        seen
    }

    async fn view_once(&mut self, view: ClusterView) -> Observation {
        let unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let end = Instant::now() + self.timeout;
        if self.members.is_empty() {
            self.learn(&self.discover().await);
        }
        let mut answers = BTreeMap::new();
        let (from_leader, ()) =
            tokio::join!(self.query_leader(view, end), self.query_nodes(&mut answers, end));
        let one_endpoint = self.client.endpoints().len() == 1;
        let without_credentials = one_endpoint && self.client.credentials().is_none();
        let mut seen = Observation { unix_ms, without_credentials, ..Observation::default() };
        match from_leader {
            Ok(cluster) => {
                // The leader may know of nodes that have joined or come back since the last
                // observation.
                let known = |node: &Node| {
                    self.members.iter().any(|old| old.node == node.node && old.state == node.state)
                };
                answers.retain(|id, answer| {
                    cluster.nodes.iter().any(|node| {
                        node.node == *id
                            && (answer.is_ok() || node.state() == NodeState::Down || known(node))
                    })
                });
                self.learn(&cluster);
                self.query_nodes(&mut answers, end).await;
                if one_endpoint && !cluster.removed_nodes.is_empty() {
                    let here = until(&self.client, end).get_node().await;
                    seen.on_removed_node =
                        here.is_ok_and(|report| cluster.removed_nodes.contains(&report.node));
                }
                seen.cluster = cluster;
            }
            Err(error) => {
                seen.cluster.nodes.clone_from(&self.members);
                seen.leader_error = Some(error.message());
            }
        }
        seen.progress = self.measure(answers.values().flatten());
        seen.events = merge(answers.values().flatten().flat_map(|answer| &answer.events));
        seen.reports =
            answers.into_iter().map(|(node, answer)| (node, answer.map(|a| a.report))).collect();
        seen.pool_contents = self.pool_contents(&seen).await.unwrap_or_default();
        seen
    }

    /// What takes the space of the pools that are nearly full. The diagnosis does not depend on it, so
    /// failures are ignored.
    async fn pool_contents(&mut self, seen: &Observation) -> Option<BTreeMap<String, Contents>> {
        let is_full = |pool: &Pool| {
            pool.used_percent() >= NEARLY_FULL_PERCENT || pool.free_bytes <= pool.reserve_bytes
        };
        let mut affected = Vec::new();
        for node in &seen.cluster.nodes {
            if let Some(report) = seen.report(node.node)
                && report.pools.iter().any(|pool| pool.bytes > 0 && is_full(pool))
            {
                affected.push((node, report));
            }
        }
        if affected.is_empty() {
            return None;
        }
        if let Some((at, contents)) = &self.contents
            && at.elapsed() < CONTENTS_INTERVAL
        {
            return Some(contents.clone());
        }

        let end = Instant::now() + self.timeout / 2;
        let leader = seen.cluster.nodes.iter().find(|node| node.node == seen.cluster.leader)?;
        let snapshots = self.client_of(leader, end).await.ok()?.all_snapshots("").await.ok()?;
        let backups =
            snapshots.into_iter().filter(|snapshot| snapshot.group_name.starts_with(BASE_PREFIX));
        let backups = backups.map(|snapshot| snapshot.snapshot_id).collect();
        let mut requests = Vec::new();
        for (node, _) in &affected {
            requests.push(async { self.client_of(node, end).await?.get_statistics().await });
        }
        let mut contents = BTreeMap::new();
        for ((_, report), statistics) in affected.iter().zip(join_all(requests).await) {
            for measured in statistics.map(|statistics| statistics.pools).unwrap_or_default() {
                if let Some(pool) = report.pools.iter().find(|pool| pool.path == measured.path) {
                    contents.insert(
                        pool.pool_id.clone(),
                        Contents::of(&measured, &report.orphans, &backups),
                    );
                }
            }
        }
        self.contents = Some((Instant::now(), contents.clone()));
        Some(contents)
    }

    /// The node list from whichever endpoint responds first. This works without a leader.
    async fn discover(&self) -> GetClusterResponse {
        let request = |endpoint| {
            let client = self.client.for_endpoint(endpoint);
            let client = client.without_redirects().with_deadline(self.timeout / 2);
            async move { client.view_cluster(ClusterView::Members).await }
        };
        let mut answers: FuturesUnordered<_> =
            self.client.endpoints().into_iter().map(request).collect();
        while let Some(answer) = answers.next().await {
            if let Ok(cluster) = answer {
                return cluster;
            }
        }
        GetClusterResponse::default()
    }

    fn learn(&mut self, cluster: &GetClusterResponse) {
        self.resolver.retain(&cluster.nodes);
        self.members.clone_from(&cluster.nodes);
        self.leader = cluster.leader;
    }

    async fn query_leader(
        &self,
        view: ClusterView,
        end: Instant,
    ) -> Result<GetClusterResponse, client::Error> {
        let delay = |first| if first { Duration::ZERO } else { HEDGE_DELAY };
        let through_endpoints = async move {
            sleep(delay(self.leader == 0)).await;
            until(&self.client, end).view_cluster(view).await
        };
        let mut requests = vec![through_endpoints.boxed()];
        for node in self.members.iter().filter(|node| node.raft_role() == RaftRole::Voter) {
            let through_voter = async move {
                sleep(delay(node.node == self.leader)).await;
                self.client_of(node, end).await?.without_redirects().view_cluster(view).await
            };
            requests.push(through_voter.boxed());
        }
        Ok(select_ok(requests).await?.0)
    }

    /// A client of `node` alone, whose calls time out at `end`.
    async fn client_of(&self, node: &Node, end: Instant) -> Result<Client, client::Error> {
        Ok(until(&self.resolver.resolve(node, time_left(end)).await?, end))
    }

    /// Queries the members that are not in `answers` yet.
    async fn query_nodes(&self, answers: &mut BTreeMap<u64, Result<Answer, String>>, end: Instant) {
        let mut requests = Vec::new();
        for node in &self.members {
            if !answers.contains_key(&node.node) {
                requests.push(async move { (node.node, self.query_node(node, end).await) });
            }
        }
        answers.extend(join_all(requests).await);
    }

    async fn query_node(&self, node: &Node, end: Instant) -> Result<Answer, String> {
        // A node that is down is not expected to respond, so it gets little time.
        let end = if node.state() == NodeState::Down {
            end.min(Instant::now() + self.timeout / 10)
        } else {
            end
        };
        let client = self.client_of(node, end).await.map_err(|error| error.message())?;
        let report = client.get_node().map(|report| (report, Instant::now()));
        let ((report, at), events) = tokio::join!(report, client.last_events(self.events, ""));
        let report = report.map_err(|error| error.message())?;
        if report.node != node.node {
            return Err(format!("its address belongs to node {}", report.name));
        }
        // The diagnosis does not depend on events, so failing to get them is ignored.
        Ok(Answer { report, at, events: events.unwrap_or_default() })
    }

    fn measure<'a>(&mut self, answers: impl Iterator<Item = &'a Answer>) -> Vec<Progress> {
        let tasks = answers
            .flat_map(|answer| answer.report.tasks.iter().map(|task| (task.clone(), answer.at)));
        let before = core::mem::replace(&mut self.tasks, tasks.collect());
        let speed = |task: &Task, at: Instant| {
            let same = |old: &Task| {
                old.volume_id == task.volume_id && old.kind == task.kind && old.node == task.node
            };
            let (old, then) = before.iter().find(|(old, _)| same(old))?;
            let bytes = task.done_bytes.checked_sub(old.done_bytes)?;
            bytes.saturating_mul(1000).checked_div((at - *then).as_millis() as u64)
        };
        self.tasks
            .iter()
            .map(|(task, at)| Progress { task: task.clone(), bytes_per_second: speed(task, *at) })
            .collect()
    }
}

/// The time until `end`, rounded down to tenths of a second because it appears in error messages.
fn time_left(end: Instant) -> Duration {
    let left = end.saturating_duration_since(Instant::now()).as_millis() as u64;
    Duration::from_millis(left / 100 * 100)
}

fn until(client: &Client, end: Instant) -> Client {
    client.with_deadline(time_left(end))
}

/// Sorts events by time. Every node reports the events from Raft, so those are deduplicated.
fn merge<'a>(events: impl Iterator<Item = &'a Event>) -> Vec<Event> {
    let mut known = BTreeSet::new();
    let new = |e: &&'a Event| {
        e.index == 0 || known.insert((e.index, e.kind, e.step, &e.volume_id, e.node))
    };
    let mut events: Vec<Event> = events.filter(new).cloned().collect();
    events.sort_by_key(|event| event.unix_ms);
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::condition::Health;

    #[test]
    fn speed_is_known_from_the_second_sample_until_the_task_restarts() {
        let mut observer = Observer::new(Client::of(Vec::new()));
        let begun = Instant::now();
        for (seconds, done_bytes, speed, left) in [
            (0, 20, None, None),
            (2, 40, Some(10), Some(6)),
            (3, 40, Some(0), None),
            (4, 5, None, None),
        ] {
            let tasks = vec![Task { done_bytes, total_bytes: 100, ..Task::default() }];
            let report = GetNodeResponse { tasks, ..GetNodeResponse::default() };
            let answer =
                Answer { report, at: begun + Duration::from_secs(seconds), events: Vec::new() };
            let progress = observer.measure([&answer].into_iter()).remove(0);
            assert_eq!((progress.bytes_per_second, progress.seconds_left()), (speed, left));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_cluster_is_observed_again_only_on_request() -> std::io::Result<()> {
        let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
        let client = Client::of(vec![client::Endpoint::Tcp(silent.local_addr()?)]);
        let once = Observer::new(client.clone());
        for (mut observer, tries) in [(once, 1.0), (Observer::new(client).with_second_try(), 2.0)] {
            let begun = Instant::now();
            assert!(!observer.observe().await.is_reachable());
            assert_eq!(begun.elapsed().div_duration_f64(OBSERVE_TIMEOUT).round(), tries);
        }
        Ok(())
    }

    #[tokio::test]
    async fn unreachable_cluster_has_unknown_health() -> Result<(), tokio::task::JoinError> {
        let seen =
            tokio::spawn(async { Observer::new(Client::of(Vec::new())).observe().await }).await?;
        assert_eq!(diagnose(&seen, &Kubernetes::default()).health, Health::Unknown);
        Ok(())
    }
}
