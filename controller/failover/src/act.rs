//! The controller's main loop: observe, decide, act. It keeps running whatever fails.

use super::HYSTERESIS;
use super::decide::{Action, Memory, Move, Need, decide};
use super::mirror::Mirror;
use super::notices::Relay;
use super::observe::Observed;
use super::taints::nodes_to_taint;
use super::wakeups::Wakeups;
use super::watches::Watches;
use client::Client;
use client::api::{FailoverStep, Notice, RecordFailoverRequest};
use core::time::Duration;
use futures::future::join_all;
use k8s::{
    CallError, Claims, ConnectError, Deletion, EventSpec, EventTarget, Kubernetes, PodId,
    Published, View, is_up,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// Interval between rounds while the cluster is healthy. An event of a failover ends each of these intervals.
pub const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between rounds during a failover.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between rounds while nodes have been down for some time.
const STEADY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for reading the cluster. It is longer than the client needs to notice that a leader has
/// stopped responding and to find the next one.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which all nodes are polled for failed attachments and dead mounts.
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a call to one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a call to a node with no known problem. It is short, so that a node that has just
/// died does not delay its own failover.
const HEALTHY_NODE_TIMEOUT: Duration = Duration::from_millis(300);

/// Configuration of the failover controller.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Name of the node where this instance runs.
    pub node_name: String,
    /// Holdfast's namespace, whose webhook pods are evicted from a node that is down.
    pub namespace: Option<String>,
    /// `None` uses the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// How long a node must be down and absent from Kubernetes before it is removed from the
    /// cluster.
    pub gone_after: Duration,
}

/// One instance of the failover controller.
pub struct Failover {
    here: String,
    namespace: String,
    cluster: Client,
    mirror: Mirror,
    watches: Watches,
    memory: Memory,
    started: Instant,
    /// The last error that was logged, so that an outage is logged only once.
    outage: Option<String>,
    /// Clients for polling the nodes' attachments, by control address.
    peers: BTreeMap<String, Client>,
    /// When all nodes were last polled.
    last_full_poll: Option<Instant>,
    /// Deduplicates the nodes' notices.
    relay: Relay,
    /// Publishes each round's state; see [`Self::subscribe`].
    seen: watch::Sender<Published>,
}

impl Failover {
    /// Creates a controller for the cluster that `cluster` connects to, and starts its watches.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn new(settings: &Settings, cluster: &Client) -> Result<Self, ConnectError> {
        let kubernetes = Kubernetes::new(settings.kubeconfig.as_deref()).await?;
        let seen = watch::Sender::new(Published { kubernetes: kubernetes.clone(), view: None });
        Ok(Self {
            here: settings.node_name.clone(),
            cluster: cluster.with_deadline(CLUSTER_TIMEOUT),
            namespace: settings.namespace.clone().unwrap_or_default(),
            mirror: Mirror::default(),
            watches: Watches::with_pods(kubernetes, settings.node_name.clone()),
            memory: Memory::new(settings.gone_after),
            started: Instant::now(),
            outage: None,
            peers: BTreeMap::new(),
            last_full_poll: None,
            relay: Relay::default(),
            seen,
        })
    }

    /// Returns a receiver of the state that this controller observes.
    pub fn subscribe(&self) -> watch::Receiver<Published> {
        self.seen.subscribe()
    }

    /// Runs the controller. Never returns.
    pub async fn run(mut self) {
        tracing::info!(node = self.here, "failover controller started");
        let mut wakeups = Wakeups::start(self.cluster.clone());
        tokio::spawn(super::health::report(self.seen.subscribe()));
        let mut looked_at = BTreeSet::new();
        loop {
            let (pause, interest) = self.round(&looked_at, &mut wakeups).await;
            // If a node has just become of interest, the next round starts immediately.
            if interest.is_subset(&looked_at) {
                wakeups.wait(pause).await;
            }
            looked_at = interest;
        }
    }

    fn kubernetes(&self) -> &Kubernetes {
        self.watches.kubernetes()
    }

    fn log_outage(&mut self, outage: Option<String>) {
        if self.outage == outage {
            return;
        }
        match &outage {
            Some(new) => tracing::warn!("{new}"),
            None => tracing::info!("the cluster and Kubernetes are reachable again"),
        }
        self.outage = outage;
    }

    /// Runs one round. Returns the delay before the next round, and the nodes whose pods it needs.
    async fn round(
        &mut self,
        look_at: &BTreeSet<String>,
        wakeups: &mut Wakeups,
    ) -> (Duration, BTreeSet<String>) {
        self.watches.choose_server();
        self.seen.send_if_modified(|seen| {
            let former =
                core::mem::replace(&mut seen.kubernetes, self.watches.kubernetes().clone());
            former.generation() != seen.kubernetes.generation()
        });
        // The pods must be older than the cluster's state: see `Observed`.
        let pods = self.watches.pods_on(look_at);
        let mut outage = pods.is_none().then(|| "Kubernetes' pods are not known".to_owned());
        let pods = pods.unwrap_or_default();

        let (Some(nodes), Some(claims)) = (self.watches.nodes.all(), self.watches.claims()) else {
            outage.get_or_insert_with(|| "Kubernetes' nodes and volumes are not known yet".into());
            self.log_outage(outage);
            return (BUSY_INTERVAL, look_at.clone());
        };
        let cluster = match wakeups.unless_node_fails(self.mirror.read(&self.cluster)).await {
            None => return (Duration::ZERO, look_at.clone()),
            Some(Ok(cluster)) => cluster,
            Some(Err(error)) => {
                self.log_outage(Some(format!("cannot read the cluster: {}", chain(&error))));
                return (BUSY_INTERVAL, look_at.clone());
            }
        };
        let here = self.here.clone();
        let namespace = self.namespace.clone();
        let mut observed = Observed { here, namespace, nodes, claims, pods, ..cluster };
        self.watches.avoid_down_nodes(&observed);
        for (name, node) in self.poll_nodes(&observed, look_at).await {
            observed.attachments.insert(name.clone(), node.attachments);
            observed.dead.insert(name, node.dead_mounts);
        }
        let now = self.started.elapsed();
        let actions = decide(&observed, &mut self.memory, now);
        let interest = self.memory.of_interest(&observed);
        let view = Some((Instant::now(), Arc::new(View::from(observed))));
        self.seen.send_replace(Published { kubernetes: self.kubernetes().clone(), view });
        let pause = if !actions.is_empty() || self.memory.has_recent_failure(HYSTERESIS, now) {
            BUSY_INTERVAL
        } else if !interest.is_empty() {
            STEADY_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        if let Some(error) = self.act(actions).await {
            outage = Some(error);
        }
        self.log_outage(outage);
        (pause, interest)
    }

    /// Polls the nodes that are up for their attachments and dead mounts. Tainted nodes and those
    /// in `look_at` are polled in every round, the others periodically.
    async fn poll_nodes(
        &mut self,
        observed: &Observed,
        look_at: &BTreeSet<String>,
    ) -> BTreeMap<String, client::api::GetNodeResponse> {
        let nodes = &observed.cluster.nodes;
        let addresses: BTreeSet<_> = nodes.iter().map(|node| &node.control_address).collect();
        self.peers.retain(|address, _| addresses.contains(address));
        let all = self.last_full_poll.is_none_or(|at| at.elapsed() >= NODE_POLL_INTERVAL);
        if all {
            self.last_full_poll = Some(Instant::now());
        }
        let mut asked = Vec::new();
        for node in nodes.iter().filter(|node| is_up(node)) {
            let fenced = observed.nodes.get(&node.name).is_some_and(|view| view.fenced);
            let suspect = fenced || look_at.contains(&node.name);
            if !all && !suspect {
                continue;
            }
            let peer = match self.peers.get(&node.control_address) {
                Some(peer) => peer.clone(),
                None => match Client::new([&node.control_address]) {
                    Ok(peer) => peer.with_credentials(self.cluster.credentials()),
                    Err(error) => {
                        tracing::warn!(node = node.name, %error, "invalid control address");
                        continue;
                    }
                },
            };
            self.peers.insert(node.control_address.clone(), peer.clone());
            let name = node.name.clone();
            let id = node.node;
            let peer =
                peer.with_deadline(if suspect { NODE_TIMEOUT } else { HEALTHY_NODE_TIMEOUT });
            asked.push(async move { (name, id, peer.get_node().await) });
        }
        let mut answers = BTreeMap::new();
        for (name, id, answer) in join_all(asked).await {
            let Some(answer) = answer.ok().filter(|answer| answer.node == id) else { continue };
            for notice in self.relay.unseen(&name, &answer.notices) {
                self.relay_notice(name.clone(), notice, &observed.claims);
            }
            if answer.ready {
                answers.insert(name, answer);
            }
        }
        answers
    }

    /// Emits a node's notice as Events in the background: on the volume's claim and its pods on
    /// that node, or on the node if the notice names no volume.
    fn relay_notice(&self, node: String, notice: Notice, claims: &Claims) {
        let claim = claims.values().find(|claim| claim.is_of(&notice.volume_id)).cloned();
        let mut subjects = Vec::new();
        if notice.volume_id.is_empty() {
            subjects.push(self.subject(&node));
        }
        if let Some(claim) = claim {
            let pods = self.watches.pods_on(&BTreeSet::from([node])).unwrap_or_default();
            let users = pods.into_values().flatten().filter(|pod| {
                pod.id.namespace == claim.namespace && pod.claims.contains(&claim.name)
            });
            subjects.extend(users.map(|pod| EventTarget::Pod(pod.id)));
            subjects.push(EventTarget::Claim(claim.namespace, claim.name, claim.uid));
        }
        let kubernetes = self.kubernetes().clone();
        let here = self.here.clone();
        tokio::spawn(async move {
            // The notice's own timestamp makes every instance generate the same Event.
            let at = i64::try_from(notice.unix_ms)
                .ok()
                .and_then(|ms| Timestamp::from_millisecond(ms).ok());
            let at = at.unwrap_or_else(Timestamp::now);
            for subject in subjects {
                let reason = notice.reason.clone().into();
                let text = notice.message.clone();
                let note = EventSpec { subject, reason, text, warning: notice.warning };
                if let Err(error) = kubernetes.emit(&note, &here, at).await {
                    tracing::warn!(error = chain(&error), "cannot create an Event");
                }
            }
        });
    }

    /// Executes the actions, and returns one of the errors if any failed. The next round decides
    /// again, which retries them.
    async fn act(&mut self, actions: Vec<Action>) -> Option<String> {
        let taints = nodes_to_taint(&actions);
        let mut moves = Vec::new();
        let mut untaints = Vec::new();
        let mut notes = Vec::new();
        let mut removals = Vec::new();
        let mut reclaims = Vec::new();
        let mut fences = Vec::new();
        let mut clients = Vec::new();
        let mut aborts = Vec::new();
        let mut evictions = Vec::new();
        for action in actions {
            match action {
                Action::Taint { .. } => {}
                Action::Fence { node, volume, epoch } => fences.push((node, volume, epoch)),
                Action::FenceClient { node, volume, session } => {
                    clients.push((node, volume, session))
                }
                Action::AbortMigration { node, volume, target } => {
                    aborts.push((node, volume, target))
                }
                Action::Evict { node, pod, need } => evictions.push((node, pod, need)),
                Action::Delete(moved) => moves.push(moved),
                Action::Untaint { node } => untaints.push(node),
                Action::RemoveNode { node } => removals.push(node),
                Action::Reclaim(reclaim) => reclaims.push(reclaim),
                Action::Emit(note) => {
                    tracing::warn!(about = %note.subject, reason = %note.reason, "{}", note.text);
                    notes.push(note);
                }
            }
        }
        let mut failed = None;
        // No pod leaves a node that could not be tainted: its replacement might return there.
        let mut schedulable = BTreeSet::new();
        let tainted = taints.iter().map(async |node| (node, self.taint(node).await));
        for (node, result) in join_all(tainted).await {
            match result {
                Ok(emitted) => notes.extend(emitted),
                Err(error) => {
                    schedulable.insert(node.clone());
                    failed = Some(error);
                }
            }
        }
        // A webhook must leave its Service before the first replacement of a pod is created, so the
        // evictions do not wait for the fences.
        evictions.retain(|(node, ..)| !schedulable.contains(node));
        let evicting =
            join_all(evictions.iter().map(|(node, pod, need)| self.evict(node, pod, *need)));
        fences.retain(|(node, ..)| !schedulable.contains(node));
        let fencing = join_all(fences.iter().map(|(node, id, epoch)| self.fence(node, id, *epoch)));
        let (evicted, mut fenced) = tokio::join!(evicting, fencing);
        clients.retain(|(node, ..)| !schedulable.contains(node));
        let calls = clients.iter().map(|(node, id, session)| self.fence_client(node, id, *session));
        fenced.extend(join_all(calls).await);
        aborts.retain(|(node, ..)| !schedulable.contains(node));
        let calls = aborts.iter().map(|(node, id, target)| self.abort_migration(node, id, *target));
        fenced.extend(join_all(calls).await);
        let moves = moves.into_iter().filter(|moved| !schedulable.contains(&moved.node));
        let moved = join_all(moves.map(async |moved| self.delete(&moved).await)).await;
        let untainted = join_all(untaints.iter().map(async |node| self.untaint(node).await)).await;
        for result in evicted.into_iter().chain(moved).chain(untainted) {
            match result {
                Ok(emitted) => notes.extend(emitted),
                Err(error) => failed = Some(error),
            }
        }
        for node in removals {
            self.remove_node(node);
        }
        for reclaim in reclaims {
            match self.kubernetes().reclaim(&reclaim).await {
                Ok(()) => tracing::info!(
                    volume = reclaim.volume,
                    policy = reclaim.policy,
                    "reclaim policy restored"
                ),
                Err(error) => failed = Some(error),
            }
        }
        self.emit(notes);
        if failed.as_ref().is_some_and(|error| !error.answered()) {
            self.watches.reconnect();
        }
        failed.map(|error| chain(&error)).or(fenced.into_iter().find_map(Result::err))
    }

    async fn fence(&self, node: &str, volume: &str, epoch: u64) -> Result<(), String> {
        let fenced = self.cluster.fence_volume(volume, epoch).await;
        fenced.map_err(|error| format!("cannot fence volume {volume}: {}", chain(&error)))?;
        tracing::warn!(node, volume, epoch, "fenced the volume, because its pod is to be moved");
        Ok(())
    }

    async fn fence_client(&self, node: &str, volume: &str, session: u64) -> Result<(), String> {
        if let Err(error) = self.cluster.fence_share_client(volume, session).await {
            return Err(format!("cannot fence {node} off volume {volume}: {}", chain(&error)));
        }
        tracing::warn!(node, volume, session, "fenced a client of the shared volume");
        Ok(())
    }

    async fn abort_migration(&self, node: &str, volume: &str, target: u64) -> Result<(), String> {
        if let Err(error) = self.cluster.abort_migration(volume, target).await {
            return Err(format!(
                "cannot abort the migration of volume {volume}: {}",
                chain(&error)
            ));
        }
        tracing::warn!(node, volume, "aborted a live migration, because its target is down");
        Ok(())
    }

    async fn evict(
        &self,
        node: &str,
        pod: &PodId,
        need: Need,
    ) -> Result<Vec<EventSpec>, CallError> {
        if self.kubernetes().delete(pod, false).await? == Deletion::Gone {
            return Ok(Vec::new());
        }
        let text = format!("node {node} is down, and {}", need.explanation());
        tracing::warn!(pod.namespace, pod.name, "evicted: {text}");
        let subject = EventTarget::Pod(pod.clone());
        Ok(vec![EventSpec { subject, reason: need.reason().into(), text, warning: true }])
    }

    /// Removes a node from the cluster in the background, because that may need a Raft membership
    /// change.
    fn remove_node(&self, node: u64) {
        let cluster = self.cluster.clone();
        tokio::spawn(async move {
            match cluster.remove_node(node).await {
                Ok(()) => tracing::warn!(
                    node,
                    "removed the node permanently: it is down and no longer in Kubernetes"
                ),
                Err(error) => {
                    tracing::warn!(
                        node,
                        error = chain(&error),
                        "cannot remove a node that is down and no longer in Kubernetes"
                    )
                }
            }
        });
    }

    fn subject(&self, node: &str) -> EventTarget {
        EventTarget::node(node, &self.watches.nodes.get(node).unwrap_or_default())
    }

    async fn taint(&self, node: &str) -> Result<Vec<EventSpec>, CallError> {
        let now = Timestamp::now();
        if !self.kubernetes().taint(node, now).await? {
            return Ok(Vec::new());
        }
        tracing::warn!(node, "tainted the node: it is down");
        let text = format!(
            "The node is down ({}). No new pods are scheduled on it until it has recovered",
            clock(now)
        );
        Ok(vec![EventSpec {
            subject: self.subject(node),
            reason: "Fenced".into(),
            text,
            warning: true,
        }])
    }

    async fn untaint(&self, node: &str) -> Result<Vec<EventSpec>, CallError> {
        if !self.kubernetes().untaint(node).await? {
            return Ok(Vec::new());
        }
        tracing::info!(node, "the node has recovered; removed the taint");
        let text = "The node is up again".to_owned();
        Ok(vec![EventSpec {
            subject: self.subject(node),
            reason: "Recovered".into(),
            text,
            warning: false,
        }])
    }

    async fn delete(&self, moved: &Move) -> Result<Vec<EventSpec>, CallError> {
        let deletion = self.kubernetes().delete(&moved.pod, !moved.holds).await?;
        if deletion == Deletion::Gone {
            return Ok(Vec::new());
        }
        let text = moved.describe(Timestamp::now());
        let pod = format!("{}/{}", moved.pod.namespace, moved.pod.name);
        tracing::warn!(pod, uid = moved.pod.uid, node = moved.node, "moved: {text}");
        self.record(moved);
        let claims = moved.volumes.iter().map(|volume| {
            let (name, uid) = volume.claim.clone();
            EventTarget::Claim(moved.pod.namespace.clone(), name, uid)
        });
        let subjects = [EventTarget::Pod(moved.pod.clone()), self.subject(&moved.node)];
        let note = |subject| {
            let text = match &subject {
                EventTarget::Pod(_) => text.clone(),
                _ => format!("Pod {pod}: {text}"),
            };
            let reason = if moved.down_for.is_some() { "FailedOver" } else { "Recreated" };
            EventSpec { subject, reason: reason.into(), text, warning: true }
        };
        Ok(subjects.into_iter().chain(claims).map(note).collect())
    }

    /// Adds the time of the pod's deletion to the failover record, in the background.
    fn record(&self, moved: &Move) {
        let unix_ms = u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default();
        for volume in moved.volumes.iter().filter(|volume| !volume.sealed_by.is_empty()) {
            let note = RecordFailoverRequest {
                volume_id: volume.volume.clone(),
                epoch: volume.epoch,
                step: FailoverStep::PodDeleted.into(),
                node: moved.node_id,
                unix_ms,
            };
            let cluster = self.cluster.clone();
            tokio::spawn(async move {
                if let Err(error) = cluster.record_failover(note).await {
                    tracing::warn!(error = chain(&error), "cannot record the pod's deletion");
                }
            });
        }
    }

    /// Emits Events in the background.
    fn emit(&self, notes: Vec<EventSpec>) {
        if notes.is_empty() {
            return;
        }
        let kubernetes = self.kubernetes().clone();
        let here = self.here.clone();
        tokio::spawn(async move {
            let now = Timestamp::now();
            let emitted = notes.iter().map(async |note| kubernetes.emit(note, &here, now).await);
            for error in join_all(emitted).await.into_iter().filter_map(Result::err) {
                tracing::warn!(error = chain(&error), "cannot create an Event");
            }
        });
    }
}

/// Time of day, UTC, to the millisecond.
fn clock(time: Timestamp) -> String {
    time.strftime("%H:%M:%S%.3f UTC").to_string()
}

impl Move {
    /// Describes the timeline for an Event. `now` is when the pod was deleted.
    fn describe(&self, now: Timestamp) -> String {
        let ago = |span: Duration| clock(now - SignedDuration::try_from(span).unwrap_or_default());
        let node = &self.node;
        let mut text = match self.down_for {
            Some(span) => format!("node {node} down, seen {}", ago(span)),
            None => match self.volumes.iter().find_map(|volume| volume.dead.as_ref()) {
                Some(reason) => format!("all I/O on node {node} failed: {reason}"),
                None => format!("node {node} was down and is up again"),
            },
        };
        for volume in &self.volumes {
            let claim = &volume.claim.0;
            let id = &volume.volume;
            let epoch = volume.epoch;
            text += &format!("; volume {id} of claim {claim} at epoch {epoch}");
            if let Some(span) = volume.fenced_for {
                text += &format!(" fenced, seen {}", ago(span));
            }
            if !volume.sealed_by.is_empty() {
                text += &format!(", sealed by {}", volume.sealed_by);
            }
        }
        text + &format!("; pod deleted {}", clock(now))
    }
}

/// Formats an error and all its causes on one line.
fn chain(error: &dyn core::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
