//! Injects each fault under load, requires that `holdfast status` names its cause first, repairs it as
//! advised, and requires a healthy cluster with the right data.

mod rows;

use anyhow::{Context as _, Result, bail, ensure};
use e2e::{Stamped, Stamper, TestLab, eventually, holdfast};
use lab::soak::{FAULTS, Fault, FaultKind, Rot, Victim, When};
use lab::{Plan, daemons};
use rows::{Expected, expected};
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The faults that the soak test under PostgreSQL does not have.
const FURTHER_FAULTS: [FaultKind; 5] = [
    FaultKind::DiskDrags,
    FaultKind::DistantLink,
    FaultKind::Rot(Rot::Volume),
    FaultKind::Clock { hours: 2 },
    FaultKind::Copied,
];
/// The faults are divided among this many labs.
const PARTS: usize = 4;
/// The goal for naming a cause. A harmless fault is watched for as long.
const GOAL: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BLOCKS: u64 = 64;
/// Bad sectors and bit rot hit the blocks that begin with this number, which the writer's block has.
const DAMAGED_BLOCK: u64 = BLOCKS - 1;

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_1() -> Result<()> {
    play_part(0).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_2() -> Result<()> {
    play_part(1).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_3() -> Result<()> {
    play_part(2).await
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn status_names_each_cause_4() -> Result<()> {
    play_part(3).await
}

fn faults() -> Vec<FaultKind> {
    let mut kinds = Vec::new();
    for kind in FAULTS.iter().map(|fault| fault.kind).chain(FURTHER_FAULTS) {
        if !kinds.contains(&kind) && !matches!(expected(kind), Expected::OnlyOnKubernetes) {
            kinds.push(kind);
        }
    }
    kinds
}

async fn play_part(part: usize) -> Result<()> {
    let mut failures = Vec::new();
    for kind in faults().into_iter().skip(part).step_by(PARTS) {
        let victim =
            if matches!(kind, FaultKind::Switch(_)) { Victim::All } else { Victim::Replica };
        let fault = Fault { victim, kind, when: When::Steady };
        // A node remembers its faults, so each gets a new cluster.
        if let Err(error) = Cluster::start().await?.play(fault).await {
            failures.push(format!("{fault}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Three nodes with the volume `db`, which is attached to n1 and has its other replica on n2.
struct Cluster {
    lab: TestLab,
    volume_id: String,
    device: PathBuf,
    written: Stamped,
}

impl Cluster {
    async fn start() -> Result<Self> {
        let plan = Plan { disks: true, clocks: true, pool_bytes: 512 << 20, ..e2e::plan(3) };
        let lab = e2e::lab_with(plan).await?;
        let volume_id = e2e::volume(&lab, "db", 64 << 20).await?.volume_id;
        let device =
            PathBuf::from(lab.local_client(1)?.attach_volume(&volume_id, "").await?.device);
        let writer = Stamper::flushing_every(1, &device, BLOCKS, Stamped::default())?;
        eventually("each block is written", async || Ok(writer.writes() > 16 * BLOCKS)).await?;
        let written = writer.stop()?;
        let cluster = Self { lab, volume_id, device, written };
        cluster.wait_until_healthy().await?;
        Ok(cluster)
    }

    async fn play(self, fault: Fault) -> Result<()> {
        let row = expected(fault.kind);
        fault.inject(&self.lab, &[2], DAMAGED_BLOCK).await?;
        if matches!(row, Expected::Repaired) {
            holdfast(&self.lab, &["volume", "scrub", "db"])?;
        }
        let writer = Stamper::flushing_every(1, &self.device, BLOCKS, self.written.clone())?;
        let diagnosed = match row {
            Expected::Cause { condition, evidence, advice } => {
                self.wait_for_cause(fault, condition, evidence, advice).await
            }
            Expected::Healthy => self.stays_healthy().await,
            Expected::Repaired | Expected::OnlyOnKubernetes => Ok(()),
        };
        fault.undo(&self.lab, &[2]).await?;
        let recovered = self.wait_until_healthy().await;
        let written = writer.stop()?;
        diagnosed.and(recovered)?;

        ensure!(written.error.is_none(), "a write failed: {:?}", written.error);
        written.check(&self.device)?;
        let engine = self.lab.local_client(1)?;
        ensure!(e2e::differing_blocks(&self.lab, 1, &engine, &self.volume_id, 2).await? == 0);
        Ok(())
    }

    /// The first finding of `holdfast status`, or null if it says "healthy".
    fn first_finding(&self) -> Result<Value> {
        let mut status = Command::new(self.lab.programs.join(daemons::HOLDFAST));
        let output = status.envs(self.lab.variables()).args(["status", "--json"]).output()?;
        let status: Value = serde_json::from_slice(&output.stdout).context("holdfast status")?;
        Ok(status["reasons"][0].clone())
    }

    async fn wait_for_cause(
        &self,
        fault: Fault,
        condition: &str,
        evidence: &str,
        advice: &str,
    ) -> Result<()> {
        let start = Instant::now();
        loop {
            let first = self.first_finding()?;
            let says =
                |field: &str, part| first[field].as_str().is_some_and(|text| text.contains(part));
            if first["condition"] == condition && says("text", evidence) && says("next", advice) {
                println!("{fault}: {:.0?}: {}", start.elapsed(), first["text"]);
                return Ok(());
            }
            // The limit allows for a slow machine.
            if start.elapsed() > 3 * GOAL {
                bail!(
                    "expected {condition} with {evidence:?} and {advice:?}, but status says {first}"
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn stays_healthy(&self) -> Result<()> {
        let end = Instant::now() + GOAL;
        while Instant::now() < end {
            let first = self.first_finding()?;
            ensure!(first.is_null(), "false alarm: {first}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn wait_until_healthy(&self) -> Result<()> {
        let mut first = Value::Null;
        let healthy = eventually("status says healthy", async || {
            sleep(POLL_INTERVAL).await;
            first = self.first_finding()?;
            Ok(first.is_null())
        });
        healthy.await.with_context(|| format!("status says {first}"))
    }
}
