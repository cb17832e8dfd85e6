//! The state of a cluster as observed at one moment.

use crate::contents::Contents;
use crate::failover_time::FailoverTime;
pub use client::api::in_sync;
use client::api::{Event, GetClusterResponse, GetNodeResponse, Node, StalledJob, Task, Volume};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
pub use types::format_size as size;

/// The responses of the leader and of every node, and the reasons for any that are missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// Unix time in milliseconds at which the observation began, by the observer's clock.
    pub unix_ms: u64,
    /// The leader's response. Without a leader, only the node list as some member last knew it.
    pub cluster: GetClusterResponse,
    /// Set if no leader responded: the error.
    pub leader_error: Option<String>,
    /// Whether the observer has a single endpoint and no certificate.
    pub without_credentials: bool,
    /// Whether the observer's only endpoint is a node that the leader lists as removed.
    pub on_removed_node: bool,
    /// By node id, each node's own report, or the error from querying it.
    pub reports: BTreeMap<u64, Result<GetNodeResponse, String>>,
    /// The most recent events of all nodes that responded, without duplicates, oldest first.
    pub events: Vec<Event>,
    /// Resyncs, restores and scrubs in progress.
    pub progress: Vec<Progress>,
    /// By pool id, what takes the space of the pools that are nearly full, as far as it is known.
    pub pool_contents: BTreeMap<String, Contents>,
    /// Volumes that have had a PersistentVolume and have no usable one now. Only a caller with
    /// access to Kubernetes sets this.
    pub unbound: Vec<Volume>,
    /// Why Kubernetes refuses the pods that the controllers create, by their role. Also set only with Kubernetes.
    pub refused_pods: BTreeMap<String, String>,
    /// How long a failover would take. Also set only with Kubernetes.
    pub failover_time: Option<FailoverTime>,
}

impl Observation {
    /// Whether any node responded.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.reports.values().any(Result::is_ok)
    }

    /// The report of `node`, if it responded.
    #[must_use]
    pub fn report(&self, node: u64) -> Option<&GetNodeResponse> {
        self.reports.get(&node)?.as_ref().ok()
    }

    /// The node with this name, or else with this id.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&Node> {
        let nodes = || self.cluster.nodes.iter();
        nodes()
            .find(|node| node.name == name)
            .or_else(|| nodes().find(|node| name.parse() == Ok(node.node)))
    }

    /// The volume with this id, if it is listed.
    #[must_use]
    pub fn volume(&self, volume_id: &str) -> Option<&Volume> {
        self.cluster
            .volumes
            .iter()
            .chain(&self.cluster.deleted_volumes)
            .chain(&self.unbound)
            .find(|volume| volume.volume_id == volume_id)
    }

    /// The [`label`] of a volume. Without a leader it comes from an event, or else is the id.
    #[must_use]
    pub fn volume_name<'a>(&'a self, id: &'a str) -> &'a str {
        let mut events = self.events.iter().filter(|event| !event.volume.is_empty());
        let in_event =
            events.rfind(|event| event.volume_id == id).map(|event| event.volume.as_str());
        self.volume(id).map(label).or(in_event).unwrap_or(id)
    }

    /// The jobs on a volume that make no progress.
    pub fn stalled_jobs_of(&self, volume: &Volume) -> impl Iterator<Item = &StalledJob> {
        self.cluster.stalled_jobs.iter().filter(|job| job.volume_id == volume.volume_id)
    }

    /// The tasks in progress on a volume.
    pub fn progress_of(&self, volume_id: &str) -> impl Iterator<Item = &Progress> {
        self.progress.iter().filter(move |progress| progress.task.volume_id == volume_id)
    }
}

/// A task and its speed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    pub task: Task,
    /// Measured since the previous observation; `None` if the task was not in it.
    pub bytes_per_second: Option<u64>,
}

impl Progress {
    /// Time to completion at the current speed; `None` if the speed is unknown or zero.
    #[must_use]
    pub fn seconds_left(&self) -> Option<u64> {
        let speed = self.bytes_per_second.filter(|speed| *speed > 0)?;
        Some(self.task.total_bytes.saturating_sub(self.task.done_bytes).div_ceil(speed))
    }
}

/// The name under which users know a volume: its claim, or else its own name.
#[must_use]
pub fn label(volume: &Volume) -> &str {
    if volume.claim.is_empty() { &volume.name } else { &volume.claim }
}

/// How full a node's pools are together, 0 to 100.
#[must_use]
pub fn used_percent(report: &GetNodeResponse) -> u64 {
    let used = report.pool_bytes.saturating_sub(report.pool_free_bytes);
    used.saturating_mul(100).checked_div(report.pool_bytes).unwrap_or(0)
}

/// The volumes of claims that another node could serve, but that were last used on `node`, which is
/// down.
pub fn awaiting_failover<'c>(cluster: &'c GetClusterResponse, node: &Node) -> Vec<&'c Volume> {
    if node.state() != client::api::NodeState::Down {
        return Vec::new();
    }
    let awaits = |volume: &&Volume| {
        let is_client = volume.share_clients().iter().any(|client| client.node == node.node);
        (is_client || [volume.attached_node, volume.fenced_node].contains(&node.node))
            && !volume.claim.is_empty()
            && in_sync(volume) > 0
    };
    cluster.volumes.iter().filter(awaits).collect()
}

/// For example `5 min`, `3 h` or `40 days`.
pub(crate) fn period(milliseconds: u64) -> String {
    match milliseconds / 60_000 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ ..4320 => format!("{} h", minutes / 60),
        minutes => format!("{} days", minutes / 1440),
    }
}
