//! The soak test. PostgreSQL runs on a replicated volume under a ledger client, and each round
//! injects one fault. After every round the ledger table is compared with the acknowledged commits.
//! A fault that is only a pause ([`Fault::is_pause`]) must not restart PostgreSQL, and no fault may
//! cost a block (`no_loss`).
//!
//! The test injects the faults, acts as kubelet, and restarts dead daemons; the real daemons do
//! everything else. Stalls are reported but never checked, and timeouts only end a hang.
//!
//! [`volumes`] is a second workload under the same faults. [`shares`] has faults of its own.

mod bad_sectors;
pub(crate) mod command;
mod copy;
mod fault;
mod full;
mod no_loss;
mod options;
pub mod outages;
mod pod;
mod rot;
pub mod shares;
pub mod volumes;

pub use fault::{FAULTS, Fault, FaultKind, Rot, Victim, When, select};
pub use options::Options;

use crate::clock;
use crate::cluster::{Lab, Plan};
use crate::daemons::{HOLDFAST_LAB, REPLICATOR, spawn};
use crate::kubelet::{Claim, Kubelet};
use crate::ledger::{self, Files};
use crate::process::{EXIT_TIMEOUT, ProcessId, wait_until};
use crate::rpc;
use crate::witness::Witness;
use anyhow::{Context as _, Result, ensure};
use client::api::{NodeState, ReplicaRole};
use kit::read_errors::DELAYS;
use nix::sys::signal::Signal;
use options::Order;
use pod::Pod;
use serde::Serialize;
use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Duration;
use std::{fmt, fs};
use tokio::time::{Instant, sleep};
use types::Instant as Moment;

const VOLUME_BYTES: u64 = 1 << 30;
const LEDGER_CLIENTS: u32 = 4;
/// How long the load runs undisturbed before each fault.
const LOAD_TIME: Duration = Duration::from_millis(1500);
/// Timeout for the cluster to be healthy again after a fault.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for a resync to begin before injecting the fault regardless.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The results so far.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Summary {
    /// Completed rounds.
    pub rounds: u32,
    /// Ledger rows acknowledged.
    pub acknowledged: u64,
    /// Acknowledged rows that are not in the database.
    pub lost: u64,
    /// Rows in the database that were never sent.
    pub phantom: u64,
    /// The longest time without an acknowledged commit, in milliseconds, among the rounds whose
    /// fault leaves the volume available ([`Fault::is_survivable`]).
    pub longest_stall_ms: u64,
    /// The fault of that round.
    pub longest_stall_in: String,
}

/// What happened to PostgreSQL in a round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Database {
    KeptRunning,
    Restarted,
    Moved,
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KeptRunning => "kept running",
            Self::Restarted => "restarted",
            Self::Moved => "restarted on another node",
        })
    }
}

struct Soak {
    lab: Lab,
    pod: Pod,
    ledger: Files,
    writer: ProcessId,
    witness: Witness,
}

/// Runs a soak test on a new lab and leaves the lab running. `print` receives one line per round. A
/// lost or phantom row stops the test immediately, so that the lab can be inspected.
///
/// # Errors
/// If a check fails or the cluster does not recover.
pub async fn run(options: &Options, mut print: impl FnMut(&str)) -> Result<Summary> {
    ensure!(options.plan.nodes == 3, "a soak test needs 3 nodes");
    ensure!(!options.faults.is_empty(), "a soak test needs faults");
    let fs_type = if options.seed.is_multiple_of(2) { "ext4" } else { "xfs" };
    let plan = Plan {
        shared_disk: options.seed % 4 >= 2,
        replace_after_seconds: Some(fault::REPLACE_AFTER_SECONDS),
        ..options.plan.clone()
    };
    let mut soak = Soak::start(&plan, fs_type).await?;
    print(&format!(
        "PostgreSQL on {fs_type}, {LEDGER_CLIENTS} ledger clients, seed {}",
        options.seed
    ));
    let mut summary = Summary::default();
    let mut order = Order::new(options.seed, &options.faults);
    for round in 1..=options.rounds {
        let fault = order.next();
        let before = clock::now();
        let line = format!("round {round}: {fault}");
        let database =
            soak.round(fault, fault.lasts(), order.number()).await.with_context(|| line.clone())?;
        let stall = soak.audit(&mut summary, before).await.with_context(|| line.clone())?;
        summary.rounds = round;
        if fault.is_survivable() && stall > summary.longest_stall_ms {
            summary.longest_stall_ms = stall;
            summary.longest_stall_in = fault.to_string();
        }
        print(&format!(
            "{line}: stall {:.2} s; {} rows acknowledged, {} lost, {} phantom, longest stall {:.2} s",
            stall as f64 / 1e3,
            summary.acknowledged,
            summary.lost,
            summary.phantom,
            summary.longest_stall_ms as f64 / 1e3,
        ));
        ensure!(summary.lost == 0 && summary.phantom == 0, "{line}: found lost or phantom rows");
        ensure!(
            database == Database::KeptRunning || !fault.is_pause(),
            "{line}: PostgreSQL {database}, but should only have paused"
        );
    }
    soak.end(&mut summary).await?;
    Ok(summary)
}

impl Soak {
    async fn start(plan: &Plan, fs_type: &'static str) -> Result<Self> {
        let plan = Plan { disks: true, pool_bytes: full::POOL_BYTES, ..plan.clone() };
        let lab = Lab::up(&plan).await?;
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let claim = Claim {
            name: "pvc-soak".into(),
            size: VOLUME_BYTES,
            fs_type: fs_type.into(),
            parameters: HashMap::from([("repl".into(), "2".into())]),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await?;
        let dir = lab.layout.dir.join("ledger");
        fs::create_dir_all(&dir)?;
        let ledger = Files::new(&dir);
        let mut pod = Pod::new(&lab, kubelet, volume, fs_type, 1, ledger.clone()).await?;
        pod.postgres.init().await?;
        pod.postgres.start()?;
        pod.postgres.wait_ready(STEP_TIMEOUT).await?;
        let mut fill = pod.postgres.local_tool("pgbench");
        fill.args(["--initialize", "--scale=1", "--quiet"]);
        crate::exec::run_async(fill).await?;
        pod.postgres.connect().await?.batch_execute(ledger::TABLE).await?;
        let clients = LEDGER_CLIENTS.to_string();
        let mut args: Vec<OsString> =
            ["ledger", "--clients", &clients, "--dir"].map(OsString::from).into();
        args.push(dir.clone().into());
        let program = lab.programs.join(HOLDFAST_LAB);
        let writer = spawn(&lab.layout.hub(), &program, &args, &dir.join("ledger.log"))?;
        let witness = no_loss::write_witness(&pod, u64::MAX).await?;
        Ok(Self { lab, pod, ledger, writer, witness })
    }

    /// Returns the nodes that have an in-sync replica.
    async fn replicas(&self) -> Result<Vec<u64>> {
        let volume = self.lab.client(1)?.get_volume(&self.pod.volume.volume_id).await?;
        let in_sync = volume.replicas.iter().filter(|replica| replica.in_sync);
        Ok(in_sync.map(|replica| replica.node).collect())
    }

    /// Returns the nodes that a fault hits.
    async fn victims(&self, victim: Victim) -> Result<Vec<u64>> {
        let replicas = self.replicas().await?;
        let other = |node: &u64| *node != self.pod.node;
        let all = 1..=self.lab.nodes;
        Ok(match victim {
            Victim::All => all.collect(),
            Victim::Pod | Victim::Any => vec![self.pod.node],
            Victim::Replica => replicas.into_iter().filter(other).take(1).collect(),
            Victim::Voter => {
                all.filter(|node| !replicas.contains(node) && other(node)).take(1).collect()
            }
        })
    }

    /// Runs one round: load, fault, undo, and recovery until the cluster is healthy.
    async fn round(&mut self, fault: Fault, lasts: Duration, seed: u64) -> Result<Database> {
        sleep(LOAD_TIME).await;
        // A session also ends if the server recovers from a PANIC without exiting.
        let node = self.pod.node;
        let session = self.pod.postgres.connect().await?;
        if fault.leaves_bad_sector() {
            self.witness = no_loss::write_witness(&self.pod, seed).await?;
        }
        self.inject_and_recover(fault, lasts, seed).await?;
        if fault.leaves_bad_sector() {
            // The first to meet the sector is a reader in some rounds, and the scrub in the others.
            if seed.is_multiple_of(2) {
                no_loss::check_witness(&self.pod, self.witness).await?;
            }
            no_loss::scrub(&self.lab, &self.pod).await?;
            self.recover().await?;
        }
        no_loss::check_witness(&self.pod, self.witness).await?;
        Ok(if self.pod.node != node {
            Database::Moved
        } else if session.batch_execute("select").await.is_ok() {
            Database::KeptRunning
        } else {
            Database::Restarted
        })
    }

    async fn inject_and_recover(&mut self, fault: Fault, lasts: Duration, seed: u64) -> Result<()> {
        let mut nodes = self.victims(fault.victim).await?;
        if fault.kind == FaultKind::Full || fault.is_damage() {
            // Only pools with a replica matter, and after a failover the pod's node may have none.
            let replicas = self.replicas().await?;
            if !nodes.iter().any(|node| replicas.contains(node)) {
                nodes = replicas.into_iter().take(1).collect();
            }
        }
        if fault.kind == FaultKind::Full {
            full::trim(&self.pod).await?;
        }
        match fault.when {
            When::Steady => fault.inject(&self.lab, &nodes, seed).await?,
            When::Resync => {
                self.begin_resync().await?;
                fault.inject(&self.lab, &nodes, seed).await?;
            }
            When::BadSector => {
                let mut replicas = self.replicas().await?;
                replicas.retain(|node| fault.victim == Victim::All || !nodes.contains(node));
                let node = kit::Rng::from_seed(seed).pick(&replicas).context("no other replica")?;
                bad_sectors::add(&self.lab, node, seed, DELAYS[0])?;
                fault.inject(&self.lab, &nodes, seed).await?;
            }
            When::Attach => {
                let Self { lab, pod, .. } = self;
                let inject = async {
                    sleep(Duration::from_millis(seed % 400)).await;
                    fault.inject(lab, &nodes, seed).await?;
                    sleep(lasts).await;
                    fault.undo(lab, &nodes).await
                };
                pod.stop().await?;
                let (started, faulted) = tokio::join!(pod.start(), inject);
                started.and(faulted)?;
            }
        }
        if fault.kind == FaultKind::Full {
            full::write_until_full(&self.pod).await?;
        }
        let lab = self.lab.clone();
        let over = Cell::new(false);
        let end = async {
            sleep(lasts).await;
            let undone = fault.undo(&lab, &nodes).await;
            over.set(true);
            undone
        };
        let supervise = async {
            // A mount that fails on a full pool is retried here, and succeeds once the fault is
            // undone.
            while !over.get() {
                self.act_as_kubelet(&nodes).await?;
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let (supervised, undone) = tokio::join!(supervise, end);
        supervised.and(undone)?;
        self.recover().await
    }

    /// Acts as kubelet until the cluster is healthy.
    async fn recover(&mut self) -> Result<()> {
        let healed = clock::now();
        let end = Instant::now() + STEP_TIMEOUT;
        loop {
            self.act_as_kubelet(&[]).await?;
            let Some(missing) = self.missing(healed).await? else { return Ok(()) };
            ensure!(
                Instant::now() < end,
                "not recovered {STEP_TIMEOUT:?} after the fault: {missing}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one replica miss some writes, and returns when its resync has begun.
    async fn begin_resync(&self) -> Result<()> {
        let replicas = self.victims(Victim::Replica).await?;
        let limit = Some(EXIT_TIMEOUT);
        for node in &replicas {
            self.lab.signal(*node, REPLICATOR, Signal::SIGKILL, limit)?;
        }
        let mut fill = self.pod.postgres.local_tool("pgbench");
        fill.args(["--initialize", "--scale=3", "--quiet"]);
        crate::exec::run_async(fill).await?;
        for node in &replicas {
            self.lab.start(*node)?;
        }
        let client = self.lab.local_client(self.pod.node)?.with_deadline(STEP_TIMEOUT);
        let end = Instant::now() + RESYNC_TIMEOUT;
        while Instant::now() < end {
            let attachment = client.get_attachment(&self.pod.volume.volume_id).await?;
            let count =
                |role| attachment.replicas.iter().filter(|replica| replica.role() == role).count();
            // Two members mean that the resync finished between two polls. The round is then like
            // one in the steady state.
            if count(ReplicaRole::Resyncing) > 0 || count(ReplicaRole::Member) >= 2 {
                return Ok(());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Moves the pod if its node is declared down, and restarts it if it has died. The nodes in
    /// `faulted` are currently unreachable for kubelet.
    async fn act_as_kubelet(&mut self, faulted: &[u64]) -> Result<()> {
        let reachable: Vec<u64> =
            (1..=self.lab.nodes).filter(|node| !faulted.contains(node)).collect();
        if reachable.is_empty() {
            return Ok(());
        }
        // Any of them may be the leader.
        let client = rpc::replicators(&self.lab.layout, reachable)?;
        let client = client.with_deadline(Duration::from_millis(500));
        let Ok(cluster) = client.get_cluster().await else { return Ok(()) };
        let down = |node: u64| {
            cluster.nodes.iter().any(|n| n.node == node && n.state() == NodeState::Down)
        };
        let at = self.pod.node;
        if down(at) {
            let to = (1..=self.lab.nodes)
                .find(|node| *node != at && !faulted.contains(node) && !down(*node))
                .filter(|node| !self.pod.left_behind(*node));
            if let Some(to) = to {
                self.pod.move_to(to).await?;
            }
            return Ok(());
        }
        if faulted.contains(&at) || self.pod.postgres.is_alive() && !self.device_failed().await {
            return Ok(());
        }
        self.pod.restart().await
    }

    async fn device_failed(&self) -> bool {
        let Ok(client) = self.lab.local_client(self.pod.node) else { return false };
        let client = client.with_deadline(Duration::from_millis(500));
        client.get_attachment(&self.pod.volume.volume_id).await.is_ok_and(|found| found.failed)
    }

    /// Returns what has not recovered yet, if anything. Recovery means that all daemons are ready,
    /// no stale pod is left, both replicas are in sync, no loss is recorded, and a ledger row was
    /// acknowledged since `healed`.
    async fn missing(&mut self, healed: Moment) -> Result<Option<String>> {
        let quick = Duration::from_secs(5);
        for node in 1..=self.lab.nodes {
            let client = self.lab.local_client(node)?.with_deadline(quick);
            if !client.get_node().await.is_ok_and(|node| node.ready && node.leader != 0) {
                return Ok(Some(format!("node {node} is not ready")));
            }
        }
        let client = self.lab.client(self.pod.node)?.with_deadline(quick);
        let Ok(cluster) = client.get_cluster().await else {
            return Ok(Some("the cluster does not answer".into()));
        };
        if let Some(node) = cluster.nodes.iter().find(|node| node.state() != NodeState::Up) {
            return Ok(Some(format!("node {} is {}", node.node, node.state())));
        }
        self.pod.clear().await?;
        let Ok(volume) = client.get_volume(&self.pod.volume.volume_id).await else {
            return Ok(Some("the volume's status is unavailable".into()));
        };
        let in_sync = volume.replicas.iter().filter(|replica| replica.in_sync).count();
        if volume.degraded || in_sync != 2 || volume.replicas.len() != 2 {
            let replicas = volume.replicas.len();
            return Ok(Some(format!("{in_sync} of {replicas} replicas are in sync")));
        }
        if !volume.lost.is_empty() {
            return Ok(Some(format!("blocks are recorded as lost: {:?}", volume.lost)));
        }
        let rows = ledger::acknowledged(&self.ledger, LEDGER_CLIENTS)?;
        let works = rows.iter().any(|(_, at, _)| *at > healed);
        Ok((!works).then(|| "no ledger row has been acknowledged".into()))
    }

    /// Compares the ledger with the database; returns the longest time in milliseconds without an
    /// acknowledgement since `since`.
    async fn audit(&self, summary: &mut Summary, since: Moment) -> Result<u64> {
        let database = self.pod.postgres.connect().await?;
        let verdict = ledger::audit(&self.ledger, LEDGER_CLIENTS, &database).await?;
        summary.acknowledged = verdict.acknowledged;
        summary.lost = verdict.lost.len() as u64;
        summary.phantom = verdict.phantom.len() as u64;
        let mut times: Vec<Moment> = ledger::acknowledged(&self.ledger, LEDGER_CLIENTS)?
            .into_iter()
            .map(|(_, at, _)| at)
            .filter(|at| *at >= since)
            .collect();
        times.push(since);
        times.push(clock::now());
        times.sort_unstable();
        let gaps = times.windows(2).map(|pair| pair[1].since(pair[0]));
        Ok(gaps.max().map_or(0, |gap| u64::try_from(gap.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Stops the load, then verifies the ledger, the indexes, the page checksums and both replicas.
    async fn end(&mut self, summary: &mut Summary) -> Result<()> {
        self.writer.signal(Signal::SIGTERM)?;
        ensure!(
            wait_until(EXIT_TIMEOUT, || !self.writer.is_alive()),
            "the ledger client did not exit"
        );
        self.audit(summary, clock::now()).await?;
        ensure!(
            summary.lost == 0 && summary.phantom == 0,
            "the final audit found lost or phantom rows"
        );
        self.pod.postgres.amcheck().await?;
        self.pod.postgres.stop()?;
        self.pod.postgres.verify_checksums().await.context("verifying page checksums")?;
        no_loss::scrub(&self.lab, &self.pod).await
    }
}
