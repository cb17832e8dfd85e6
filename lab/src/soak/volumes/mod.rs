//! The soak test's second workload: Holdfast's functions together, on a dozen small volumes.
//!
//! In each round three [tenants](tenant) write, trim, expand, snapshot, clone, revert, move, back
//! up, restore and prune, an administrator changes the [pools](pools), and one fault runs. Then:
//!
//! 1. The cluster must become healthy. The test does only what Kubernetes would, and the steps that
//!    `holdfast status` names.
//! 2. All volumes, snapshots and backups must match the [model](model) and its [contents](contents).
//! 3. No [space](space) may have leaked. After the last round everything is deleted, and the pools
//!    must be empty.
//!
//! Any operation may fail during a round. The seed decides the faults and the operations, but not
//! their timing, and after a different outcome the operations differ too.

mod attachments;
mod backups;
mod cluster;
mod contents;
mod injection;
mod model;
mod nbd;
mod operation;
mod pools;
mod space;
mod tenant;

pub use cluster::Count;

use super::fault::{self, FAULTS, Fault, FaultKind, Rot, Victim, on};
use super::options::{Options, Order};
use crate::cluster::{Lab, Plan};
use crate::daemons::REPLICATOR;
use anyhow::{Context as _, Result, bail, ensure};
use attachments::FRONT_END;
use client::api::{GetClusterResponse, ReplicaStatus, VolumeState};
use cluster::Cluster;
use contents::Mismatch;
use injection::Injection;
use kit::Rng;
use operation::Allowed;
use pools::{Change, Pools};
use std::collections::BTreeMap;
use std::time::Duration;
use tenant::Tenant;
use tokio::time::{Instant, sleep, sleep_until};

/// The letter of each tenant, and the number of replicas of its volumes.
const TENANTS: [(char, u32); 3] = [('a', 1), ('b', 2), ('c', 2)];
const POOL_BYTES: u64 = 384 << 20;
/// Each tenant begins a round with so many operations in a row, among which the fault hits. As many
/// again are spread over the fault and the [`AFTERMATH`].
const BURST: u32 = 15;
const AFTERMATH: Duration = Duration::from_secs(2);
/// Timeout for each step after a round. It only ends a hang.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The faults that only this workload has.
const OWN_FAULTS: &[Fault] = &[
    on(Victim::Any, FaultKind::Rot(Rot::Volume)),
    on(Victim::Any, FaultKind::Rot(Rot::Snapshot)),
    on(Victim::Any, FaultKind::Copied),
    on(Victim::All, FaultKind::Clock { hours: 9 * 24 }),
    on(Victim::Any, FaultKind::Clock { hours: 9 * 24 }),
    on(Victim::Any, FaultKind::Clock { hours: -12 }),
];

/// All faults of this workload: its own, and those of [`FAULTS`] that hit a program that it uses.
/// Every node has every role here, so any node may be the victim.
#[must_use]
pub fn faults() -> Vec<Fault> {
    let mut faults = OWN_FAULTS.to_vec();
    for fault in FAULTS {
        let victim = if fault.victim == Victim::All { Victim::All } else { Victim::Any };
        let fault = Fault { victim, ..*fault };
        let unused = matches!(fault.kind, FaultKind::Kill(program) if program != REPLICATOR);
        // A torn sector may hit a volume with one replica. The tenants' operations take the place of
        // the faults beside a bad sector.
        let is_left_out = fault.leaves_bad_sector() && !fault.is_damage();
        if !unused && !is_left_out && !faults.contains(&fault) {
            faults.push(fault);
        }
    }
    faults
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Completed rounds.
    pub rounds: u32,
    /// The operations of all rounds, by kind.
    pub operations: BTreeMap<String, Count>,
}

/// Runs the workload on a new lab and leaves the lab running. `print` receives one line per round.
///
/// # Errors
/// If a check fails or the cluster does not recover. The error has the seed, the round, its
/// operations and the cluster's status.
pub async fn run(options: &Options, mut print: impl FnMut(&str)) -> Result<Summary> {
    ensure!(options.plan.nodes == 3, "a soak test needs 3 nodes");
    ensure!(!options.faults.is_empty(), "a soak test needs faults");
    let seed = options.seed;
    let mut soak = Soak::start(options).await?;
    print(&format!("{} volumes, seed {seed}", TENANTS.len() * operation::VOLUMES));
    let mut order = Order::new(seed, &options.faults);
    for round in 1..=options.rounds {
        let fault = order.next();
        let began = Instant::now();
        let line = format!("round {round}: {fault}");
        if let Err(error) = soak.round(fault, Rng::from_seed(order.number())).await {
            bail!(soak.report(&format!("seed {seed}, {line}"), &error).await);
        }
        let counts = soak.cluster.counts();
        let done: u64 = counts.values().map(|count| count.done).sum();
        let failed: u64 = counts.values().map(|count| count.failed).sum();
        let seconds = began.elapsed().as_secs();
        print(&format!("{line}: passed in {seconds} s; {done} operations done, {failed} failed"));
    }
    if let Err(error) = soak.end().await {
        bail!(soak.report(&format!("seed {seed}, after the last round"), &error).await);
    }
    Ok(Summary { rounds: options.rounds, operations: soak.cluster.counts() })
}

/// Repeats `step` until it succeeds, contradicts the model, or has failed for [`STEP_TIMEOUT`].
async fn eventually<T>(what: &str, mut step: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let end = Instant::now() + STEP_TIMEOUT;
    loop {
        match step().await {
            Ok(value) => return Ok(value),
            Err(error) if error.is::<Mismatch>() => return Err(error.context(what.to_owned())),
            Err(error) if Instant::now() >= end => {
                return Err(error.context(format!("{what}: not within {STEP_TIMEOUT:?}")));
            }
            Err(error) => tracing::debug!("{what}: {error:#}"),
        }
        sleep(POLL_INTERVAL).await;
    }
}

struct Soak {
    cluster: Cluster,
    tenants: Vec<Tenant>,
    pools: Pools,
    /// The change to the pools that this round has yet to complete.
    change: Option<Change>,
}

impl Soak {
    async fn start(options: &Options) -> Result<Self> {
        let plan = Plan {
            disks: true,
            clocks: true,
            pool_bytes: POOL_BYTES,
            shared_disk: options.seed % 4 >= 2,
            replace_after_seconds: Some(fault::REPLACE_AFTER_SECONDS),
            ..options.plan.clone()
        };
        let cluster = Cluster::new(Lab::up(&plan).await?)?;
        let pools = Pools::create(cluster.clone(), POOL_BYTES)?;
        let mut tenants = Vec::new();
        for (letter, repl) in TENANTS {
            tenants.push(Tenant::create(cluster.clone(), letter, repl).await?);
        }
        Ok(Self { cluster, tenants, pools, change: None })
    }

    async fn report(&self, place: &str, error: &anyhow::Error) -> String {
        let status = match self.cluster.status().await {
            Ok(status) => status.to_string(),
            Err(error) => format!("{error:#}"),
        };
        let operations = self.cluster.lines();
        format!("{place}: {error:#}\nOperations, as they ended:\n{operations}\nStatus: {status}")
    }

    async fn round(&mut self, fault: Fault, mut random: Rng) -> Result<()> {
        self.cluster.begin_round();
        let injection = self.aim(fault, &mut random).await?;
        // These faults rely on the pools as they are.
        if !injection.comes_first() && fault.kind != FaultKind::Copied {
            self.change = self.pools.choose(&mut random).await?;
        }
        self.operate(&injection, &mut random).await?;
        self.settle().await?;
        if fault.is_damage() {
            self.prove_repair(&injection).await?;
        }
        for tenant in &mut self.tenants {
            eventually("the contents match", async || tenant.check_contents().await).await?;
        }
        self.cluster.note("the contents match");
        if fault.is_damage() {
            self.scrub().await?;
        }
        eventually("no space has leaked", async || self.check_space().await).await
    }

    /// Chooses the victims of a fault.
    async fn aim(&self, fault: Fault, random: &mut Rng) -> Result<Injection> {
        let nodes = self.cluster.lab.nodes;
        let place = match fault.kind {
            FaultKind::Rot(place) => place,
            FaultKind::BadSector(_) if random.one_in(2) => Rot::Volume,
            FaultKind::BadSector(_) => Rot::Snapshot,
            _ => {
                let nodes = match fault.victim {
                    Victim::All => (1..=nodes).collect(),
                    _ => vec![1 + random.below(nodes)],
                };
                return Ok(Injection { fault, nodes, seed: random.bits() });
            }
        };
        let mut candidates = Vec::new();
        for tenant in &self.tenants {
            candidates.extend(tenant.may_rot(place)?);
        }
        let Some((stamp, volume_id)) = random.pick(&candidates) else {
            self.cluster.note("there are no data that may rot");
            return Ok(Injection { fault, nodes: Vec::new(), seed: 0 });
        };
        let replicas = self.cluster.leader.get_volume(&volume_id).await?.replicas;
        let replica = random.pick(&replicas).context("the volume has no replica")?;
        self.cluster.note(&format!("write {stamp:#x} rots, which is in volume {volume_id}"));
        Ok(Injection { fault, nodes: vec![replica.node], seed: stamp })
    }

    /// Runs the tenants' operations, the change to the pools and the fault side by side.
    async fn operate(&mut self, injection: &Injection, random: &mut Rng) -> Result<()> {
        if injection.comes_first() {
            injection.inject(&self.cluster).await?;
        }
        // The snapshots of a deleted volume cannot be scrubbed by its name.
        let delete_volumes = !injection.fault.is_damage();
        let backing_up = random.below(self.tenants.len() as u64);
        let interval = (injection.duration() + AFTERMATH) / BURST;
        let mut tasks = Vec::new();
        for (index, mut tenant) in (0..).zip(self.tenants.drain(..)) {
            let allowed = Allowed { delete_volumes, backups: index == backing_up };
            let random = Rng::from_seed(random.bits());
            tasks.push(tokio::spawn(async move {
                let result = run_tenant(&mut tenant, random, interval, allowed).await;
                (tenant, result)
            }));
        }
        let fault = tokio::spawn(injection.clone().run(self.cluster.clone()));
        let mut result = Ok(());
        if let Some(change) = self.change {
            sleep(Duration::from_millis(random.below(500))).await;
            result = self.cluster.attempt(&format!("{change:?}"), self.pools.apply(change)).await;
        }
        for task in tasks {
            let (tenant, operated) = task.await?;
            self.tenants.push(tenant);
            result = result.and(operated);
        }
        result.and(fault.await?)
    }

    /// Waits until the cluster is healthy and idle, and compares its listings with the model.
    async fn settle(&mut self) -> Result<()> {
        eventually("the cluster recovers", async || self.recover().await).await?;
        self.cluster.note("the cluster is healthy");
        eventually("the listings match", async || {
            let cluster = self.cluster.leader.get_cluster().await?;
            check_idle(&cluster)?;
            for tenant in &mut self.tenants {
                tenant.check_listings(&cluster).await?;
            }
            Ok(())
        })
        .await
    }

    /// Takes the next steps towards a healthy cluster, and fails until there is one.
    async fn recover(&mut self) -> Result<()> {
        self.follow_advice().await?;
        for tenant in &mut self.tenants {
            tenant.resume().await?;
        }
        self.detach_stale().await?;
        if let Some(change) = self.change {
            self.pools.complete(change).await.with_context(|| format!("{change:?}"))?;
            self.change = None;
        }
        check_idle(&self.cluster.leader.get_cluster().await?)?;
        let status = self.cluster.status().await?;
        ensure!(status.health == "healthy", "the cluster is {status}");
        Ok(())
    }

    /// Carries out the steps that `status` names. A step that gives up data is never the right one
    /// after these faults, so a condition that needs one ends the test.
    async fn follow_advice(&mut self) -> Result<()> {
        // Asking `status` costs far more than this call, and its steps need a leader anyway.
        let volumes = self.cluster.leader.get_cluster().await?.volumes;
        if !volumes.iter().any(|volume| volume.importing || volume.failed) {
            return Ok(());
        }
        for reason in self.cluster.status().await?.reasons {
            for volume in volumes.iter().filter(|volume| reason.volumes.contains(&volume.volume_id))
            {
                let description = format!("Advice for {} of {}", reason.condition, volume.name);
                if reason.next.contains("`holdfast backup restore`") {
                    for tenant in &mut self.tenants {
                        if tenant.is_restoring(&volume.name) {
                            self.cluster
                                .attempt(&description, tenant.restore(&volume.name))
                                .await?;
                        }
                    }
                } else if reason.next.contains("detach the volume and attach it again") {
                    // The tenant attaches it again.
                    let node = self.cluster.node(volume.attached_node)?;
                    let detach = async { Ok(node.force_detach_volume(&volume.volume_id).await?) };
                    self.cluster.attempt(&description, detach).await?;
                }
            }
        }
        Ok(())
    }

    /// Detaches what was left behind on nodes that were down, as kubelet does when they return.
    async fn detach_stale(&self) -> Result<()> {
        for node in 1..=self.cluster.lab.nodes {
            let client = self.cluster.node(node)?;
            for attachment in client.get_node().await?.attachments {
                let id = &attachment.volume_id;
                let mut volumes = self.tenants.iter().map(Tenant::volumes);
                let current = volumes.any(|volumes| {
                    volumes.name_of(id).and_then(|name| volumes.attached_node(name)) == Some(node)
                });
                if attachment.frontend == FRONT_END && !current {
                    client.force_detach_volume(id).await?;
                }
            }
        }
        Ok(())
    }

    /// Scrubs all volumes, attached or not, with their snapshots.
    async fn scrub(&self) -> Result<()> {
        for volume in self.cluster.leader.get_cluster().await?.volumes {
            // The check of the backups has just deleted the volumes that it restored.
            if volume.state() == VolumeState::Deleting {
                continue;
            }
            let arguments = ["volume", "scrub", &volume.name];
            let scrub = async || self.cluster.holdfast(&arguments).await;
            let found = eventually("a scrub repairs all damage", scrub).await?;
            self.cluster.note(&format!("scrub of {}: {}", volume.name, found.trim()));
        }
        Ok(())
    }

    /// Scrubs, and then damages the same blocks on another node. If the scrub has missed a block,
    /// a volume or snapshot has now lost it on both replicas.
    async fn prove_repair(&self, first: &Injection) -> Result<()> {
        self.scrub().await?;
        let mut holding = Vec::new();
        for tenant in &self.tenants {
            for place in [Rot::Volume, Rot::Snapshot] {
                holding.extend(tenant.may_rot(place)?);
            }
        }
        // The operations may have overwritten or deleted the data.
        let Some((_, volume_id)) = holding.iter().find(|(stamp, _)| *stamp == first.seed) else {
            return Ok(());
        };
        let replicas = self.cluster.leader.get_volume(volume_id).await?.replicas;
        let other = replicas.iter().find(|replica| !first.nodes.contains(&replica.node));
        let nodes = vec![other.context("the volume has no second replica")?.node];
        Injection { nodes, ..first.clone() }.inject(&self.cluster).await
    }

    async fn check_space(&self) -> Result<()> {
        let cluster = self.cluster.leader.get_cluster().await?;
        let snapshots = self.cluster.leader.all_snapshots("").await?;
        check_idle(&cluster)?;
        for node in 1..=self.cluster.lab.nodes {
            for pool in self.cluster.node(node)?.get_statistics().await?.pools {
                space::check_pool(&cluster, &snapshots, node, &pool)
                    .with_context(|| format!("pool {} of node {node}", pool.path))?;
            }
        }
        Ok(())
    }

    /// Deletes everything, after which all space must be free.
    async fn end(&mut self) -> Result<()> {
        self.cluster.begin_round();
        for tenant in &mut self.tenants {
            tenant.clear().await?;
        }
        eventually("all space is free", async || {
            let cluster = self.cluster.leader.get_cluster().await?;
            if let Some(volume) = cluster.volumes.iter().chain(&cluster.deleted_volumes).next() {
                bail!("a volume is left: {volume:?}");
            }
            self.check_space().await
        })
        .await
    }
}

/// Runs the operations of one tenant in one round.
async fn run_tenant(
    tenant: &mut Tenant,
    mut random: Rng,
    interval: Duration,
    allowed: Allowed,
) -> Result<()> {
    let began = Instant::now();
    for step in 0..2 * BURST {
        sleep_until(began + interval * step.saturating_sub(BURST - 1)).await;
        tenant.step(&mut random, allowed).await?;
    }
    Ok(())
}

/// Fails while a volume is being created, deleted, rebuilt or moved, which `status` need not report.
fn check_idle(cluster: &GetClusterResponse) -> Result<()> {
    for volume in &cluster.volumes {
        // A volume that was fenced during an internal attachment stays so until it is used.
        let state = volume.state();
        ensure!(
            matches!(state, VolumeState::Attached | VolumeState::Detached | VolumeState::Fenced),
            "volume {} is {}",
            volume.name,
            state.name()
        );
    }
    for volume in cluster.volumes.iter().chain(&cluster.deleted_volumes) {
        let mut replicas = volume.replicas.iter();
        let settled =
            replicas.all(|replica| replica.status() == ReplicaStatus::InSync && !replica.leaving);
        ensure!(
            settled && volume.replicas.len() == volume.repl as usize,
            "the replicas of a volume are still changing: {volume:?}"
        );
    }
    Ok(())
}
