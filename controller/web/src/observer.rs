//! Observes the cluster on demand. Concurrent requests share one observation.

use crate::error::Error;
use crate::view::{self, Troubles};
use axum::body::Bytes;
use client::Client;
use client::api::{Node, NodeState, Snapshot, Volume};
use health::{Diagnosis, OBSERVE_TIMEOUT, Observation, diagnose};
use monitor::{Monitor, Report};
use serde_json::Value;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use tokio::time::{Duration, Instant};

/// An observation is reused for this long after it ended.
const REUSE_WINDOW: Duration = Duration::from_millis(900);
/// The space of volumes and snapshots is reused for this long, because every node has to list it.
const SPACE_REUSE_WINDOW: Duration = Duration::from_secs(4);

/// One observation, with its health assessment.
pub struct Observed {
    /// When the observation began. Nothing in it is older.
    pub begun: Instant,
    ended: Instant,
    pub overview: Value,
    pub inventory: Arc<Inventory>,
    nodes: Vec<Node>,
    leader: u64,
}

impl Observed {
    pub fn leader(&self) -> Option<&Node> {
        self.node(self.leader)
    }

    /// The node that has a volume attached.
    pub fn attached_node(&self, volume_id: &str) -> Option<&Node> {
        self.node(*self.inventory.attached_nodes.get(volume_id)?)
    }

    fn node(&self, number: u64) -> Option<&Node> {
        self.nodes.iter().find(|node| node.node == number)
    }
}

/// All volumes and snapshots. The list is long, so it is fetched again only when its [`Basis`]
/// changes.
pub struct Inventory {
    /// Identifies this list, also across controllers.
    pub revision: String,
    pub json: Bytes,
    attached_nodes: HashMap<String, u64>,
    basis: Basis,
}

/// Everything that the inventory depends on: Raft's applied index, and the problems that are not in
/// Raft's state.
#[derive(Default, PartialEq)]
struct Basis {
    applied: u64,
    unsettled: Vec<Volume>,
    troubles: Troubles,
}

impl Inventory {
    fn new(basis: Basis, volumes: Vec<Volume>, snapshots: &[Snapshot]) -> Arc<Self> {
        Arc::new(Self {
            revision: RandomState::new().hash_one(basis.applied).to_string(),
            json: view::inventory(&volumes, snapshots, &basis.troubles),
            attached_nodes: volumes.into_iter().map(|v| (v.volume_id, v.attached_node)).collect(),
            basis,
        })
    }
}

pub struct Observer {
    cluster: Client,
    monitor: Monitor,
    source: Mutex<health::Observer>,
    space: Mutex<Option<(Instant, Bytes)>>,
    last: watch::Sender<Option<Arc<Observed>>>,
}

impl Observer {
    pub fn new(cluster: &Client, monitor: Monitor) -> Self {
        let source = Mutex::new(health::Observer::new(cluster.clone()));
        Self {
            cluster: cluster.with_deadline(OBSERVE_TIMEOUT),
            monitor,
            source,
            space: Mutex::default(),
            last: watch::Sender::default(),
        }
    }

    /// The last observation, however old it is.
    pub fn last(&self) -> Result<Arc<Observed>, Error> {
        let none = || Error::Unavailable("the cluster has not been observed yet".into());
        self.last.borrow().clone().ok_or_else(none)
    }

    /// The space of each volume and snapshot, as a JSON object by id.
    pub async fn space(&self) -> Result<Bytes, Error> {
        let mut cached = self.space.lock().await;
        if let Some((_, json)) = cached.as_ref().filter(|(at, _)| at.elapsed() < SPACE_REUSE_WINDOW)
        {
            return Ok(json.clone());
        }
        let mut nodes = self.last()?.nodes.clone();
        nodes.retain(|node| node.state() == NodeState::Up);
        let answers = self.cluster.gather_statistics(&nodes).await;
        let json = view::to_json(&health::space::by_id(answers.values().flatten()));
        *cached = Some((Instant::now(), json.clone()));
        Ok(json)
    }

    /// A fresh observation, within two call timeouts. Without a leader it has the previous volumes
    /// and is marked as unconfirmed.
    pub async fn now(&self) -> Arc<Observed> {
        let mut source = self.source.lock().await;
        let before = match self.last() {
            Ok(last) if last.ended.elapsed() < REUSE_WINDOW => return last,
            Ok(last) => Arc::clone(&last.inventory),
            Err(_) => Inventory::new(Basis::default(), Vec::new(), &[]),
        };
        let begun = Instant::now();
        // The monitor's diagnosis may be ten seconds old, so only its Kubernetes objects are used.
        let report = self.monitor.latest();
        let mut seen = match &report {
            Some(report) if report.needs_all_volumes() => source.observe().await,
            _ => source.observe_summary().await,
        };
        let mut diagnosis = diagnose_with(report.as_deref(), &mut seen);
        let inventory = self.inventory(&seen, view::troubles(&diagnosis), &before).await;
        let inventory = inventory.unwrap_or_else(|error| {
            // The leader answered the first call, but not this one.
            seen.leader_error = Some(error.message());
            diagnosis = diagnose_with(report.as_deref(), &mut seen);
            before
        });
        let mut overview = view::overview(&seen, &diagnosis);
        overview["left_out"] = report.and_then(|report| report.left_out.clone()).into();
        let nodes = seen.cluster.nodes;
        let leader = seen.cluster.leader;
        let ended = Instant::now();
        let observed = Arc::new(Observed { begun, ended, overview, inventory, nodes, leader });
        self.last.send_replace(Some(Arc::clone(&observed)));
        observed
    }

    async fn inventory(
        &self,
        seen: &Observation,
        troubles: Troubles,
        before: &Arc<Inventory>,
    ) -> Result<Arc<Inventory>, client::Error> {
        let basis = Basis {
            applied: seen.cluster.applied,
            unsettled: seen.cluster.volumes.clone(),
            troubles,
        };
        if seen.leader_error.is_some() || basis == before.basis {
            return Ok(Arc::clone(before));
        }
        // The client may still point to a former leader that is unreachable.
        let leader = seen.cluster.nodes.iter().find(|node| node.node == seen.cluster.leader);
        self.cluster.set_leader(leader.and_then(|node| node.control_address.parse().ok()));
        let (cluster, listed) =
            tokio::try_join!(self.cluster.get_cluster(), self.cluster.all_snapshots(""))?;
        Ok(Inventory::new(basis, cluster.volumes, &listed))
    }
}

fn diagnose_with(report: Option<&Report>, seen: &mut Observation) -> Diagnosis {
    match report {
        Some(report) => report.diagnose_again(seen),
        None => diagnose(seen, &Default::default()),
    }
}
