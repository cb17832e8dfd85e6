//! What Holdfast itself knows about a run: the free space of its pools, and the counters of a volume.

use super::limit::Usage;
use crate::connection::target::{Target, find_node};
use crate::terminal::output::size;
use anyhow::{Context as _, Result, ensure};
use client::Client;
use client::api::{ClusterView, IoStatistics, OperationStatistics, Statistics, Volume};
use futures::future::try_join_all;
use health::kubernetes::parameter;
use k8s_openapi::api::storage::v1::StorageClass;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_REPLICAS: u64 = 2;

/// The free space of all pools, without their reserves.
pub async fn free_bytes(target: &Target) -> Result<u64> {
    let nodes = target.client().view_cluster(ClusterView::NeedsAttention).await?.nodes;
    Ok(nodes.iter().map(|node| node.pool_free_bytes.saturating_sub(node.pool_reserve_bytes)).sum())
}

/// Fails if the pools cannot store the volumes of `classes`. The capacity that Kubernetes knows permits
/// overcommitting, and a full pool would stop other volumes too.
pub fn check_pools(free: u64, classes: &[&StorageClass], claim_bytes: u64) -> Result<()> {
    let needed = claim_bytes * classes.iter().map(|class| replica_count(class)).sum::<u64>();
    ensure!(
        needed <= free,
        "Holdfast's pools have {} free, but the replicas of the run need {}. Pass fewer classes or a lower --memory",
        size(free),
        size(needed)
    );
    Ok(())
}

/// An invalid value counts as the default. The driver reports it when the claim is provisioned.
fn replica_count(class: &StorageClass) -> u64 {
    let given = parameter(class, "repl").and_then(|count| count.parse().ok());
    given.filter(|count| *count <= 3).unwrap_or(DEFAULT_REPLICAS)
}

/// Where the replicas of a volume are, as seen from its pod.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Placement {
    pub local: usize,
    pub remote: usize,
}

/// The replicators that serve one attached volume.
pub struct Replicators {
    volume: Volume,
    clients: Vec<Client>,
}

impl Replicators {
    /// `name` is that of the PersistentVolume.
    pub async fn of(target: &Target, name: &str) -> Result<Self> {
        let volume = target.client().get_volume_by_name(name).await?;
        let nodes =
            volume.replicas.iter().map(|replica| replica.node).chain([volume.attached_node]);
        let mut clients = Vec::new();
        for id in BTreeSet::from_iter(nodes) {
            let node = find_node(&target.client(), &id.to_string()).await?;
            clients.push(target.reach(&node, CALL_TIMEOUT).await?);
        }
        Ok(Self { volume, clients })
    }

    pub fn placement(&self) -> Placement {
        let replicas = &self.volume.replicas;
        let local =
            replicas.iter().filter(|replica| replica.node == self.volume.attached_node).count();
        Placement { local, remote: replicas.len() - local }
    }

    pub async fn read(&self) -> Result<Vec<Statistics>> {
        Ok(try_join_all(self.clients.iter().map(Client::get_statistics)).await?)
    }

    /// The usage between two results of [`Self::read`], during which the workload ran for `seconds`.
    pub fn usage(
        &self,
        before: &[Statistics],
        after: &[Statistics],
        seconds: f64,
    ) -> Result<Usage> {
        let id = &self.volume.volume_id;
        let mut usage = Usage::default();
        for (before, after) in before.iter().zip(after) {
            ensure!(
                before.process_instance == after.process_instance,
                "a replicator has restarted"
            );
            let cores = (after.cpu_seconds - before.cpu_seconds) / seconds;
            usage.replicator_cores = usage.replicator_cores.max(cores);
            if let (Some(before), Some(after)) = (pool_io(before, id), pool_io(after, id)) {
                usage.disk_requests =
                    usage.disk_requests.max((after.seconds - before.seconds) / seconds);
            }
        }
        let before = volume_io(before, id).context("the volume is not attached")?;
        let after = volume_io(after, id).context("the volume is not attached")?;
        usage.volume_requests = (after.seconds - before.seconds) / seconds;
        for (limit, used) in [
            (self.volume.iops_limit, after.requests - before.requests),
            (self.volume.bandwidth_limit, after.bytes - before.bytes),
        ] {
            if limit > 0 {
                usage.class_limit = usage.class_limit.max(used / seconds / limit as f64);
            }
        }
        Ok(usage)
    }
}

/// The sums of a volume's or a pool's counters.
#[derive(Default)]
struct Totals {
    /// Without flushes, as for `iops_limit`.
    requests: f64,
    bytes: f64,
    /// The sum of all latencies.
    seconds: f64,
}

impl Totals {
    fn of(io: &IoStatistics) -> Self {
        let mut totals = Self::default();
        for OperationStatistics { count, bytes, seconds, .. } in io.read.iter().chain(&io.write) {
            totals.requests += *count as f64;
            totals.bytes += *bytes as f64;
            totals.seconds += seconds;
        }
        totals.seconds += io.flush.as_ref().map_or(0.0, |flush| flush.seconds);
        totals
    }
}

fn volume_io(nodes: &[Statistics], id: &str) -> Option<Totals> {
    let volume =
        nodes.iter().flat_map(|node| &node.volumes).find(|volume| volume.volume_id == id)?;
    volume.io.as_ref().map(Totals::of)
}

fn pool_io(node: &Statistics, id: &str) -> Option<Totals> {
    let pool = node
        .pools
        .iter()
        .find(|pool| pool.replicas.iter().any(|replica| replica.volume_id == id))?;
    pool.io.as_ref().map(Totals::of)
}
