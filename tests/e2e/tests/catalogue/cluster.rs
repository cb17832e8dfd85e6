//! A lab under load, and an administrator who knows only what `holdfast status` prints.

use super::rows::{Expected, expected, is_repaired_by};
use anyhow::{Context as _, Result, bail, ensure};
use client::api::CreateVolumeRequest;
use e2e::{Stamped, Stamper, TestLab, eventually, holdfast};
use lab::Plan;
use lab::soak::{Fault, FaultKind, Victim, When};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The goal for naming a cause. A harmless fault is watched for as long.
const GOAL: Duration = Duration::from_secs(30);
/// The limit allows for a slow machine.
const LIMIT: Duration = GOAL.saturating_mul(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BLOCKS: u64 = 64;
/// Bad sectors and bit rot hit the blocks that begin with this number, which the writer's block has.
const DAMAGED_BLOCK: u64 = BLOCKS - 1;

/// A fault on one node.
#[derive(Clone, Copy, Debug)]
pub struct Injury {
    pub kind: FaultKind,
    pub node: u64,
}

impl Injury {
    fn fault(self) -> Fault {
        let victim = if self.is_of_switch() { Victim::All } else { Victim::Any };
        Fault { victim, kind: self.kind, when: When::Steady }
    }

    fn is_of_switch(self) -> bool {
        matches!(self.kind, FaultKind::Switch(_))
    }

    /// Whether the first root cause in `findings` sends an administrator to this node, with the right step.
    fn is_repaired_after(self, findings: &[Value]) -> bool {
        let Some(root) = findings.first() else { return false };
        let next = root["next"].as_str().unwrap_or_default();
        let name = self.node_name();
        // Some advice names no node, and refers to those in the evidence.
        let is_named = if ["n1", "n2", "n3"].iter().any(|any| next.contains(any)) {
            next.contains(&name)
        } else {
            let consequences = findings.iter().filter(|finding| finding["caused_by"] == 0);
            consequences.chain([root]).any(|finding| finding["text"].to_string().contains(&name))
        };
        (is_named || self.is_of_switch()) && is_repaired_by(self.kind, &name, next)
    }

    fn node_name(self) -> String {
        format!("n{}", self.node)
    }
}

/// Three nodes with the volume `db`, which is attached to n1.
pub struct Cluster {
    lab: TestLab,
    volume_id: String,
    replicas: u32,
    device: PathBuf,
    written: Stamped,
}

impl Cluster {
    /// The volume has a replica on each of the first `replicas` nodes.
    pub async fn start(replicas: u32) -> Result<Self> {
        let plan = Plan { disks: true, clocks: true, pool_bytes: 512 << 20, ..e2e::plan(3) };
        let lab = e2e::lab_with(plan).await?;
        let request = CreateVolumeRequest {
            name: "db".into(),
            size_bytes: 64 << 20,
            repl: replicas,
            preferred_nodes: (1..=replicas.into()).collect(),
            ..CreateVolumeRequest::default()
        };
        let volume_id = lab.client(1)?.create_volume(request).await?.volume_id;
        let device =
            PathBuf::from(lab.local_client(1)?.attach_volume(&volume_id, "").await?.device);
        let writer = Stamper::flushing_every(1, &device, BLOCKS, Stamped::default())?;
        eventually("each block is written", async || Ok(writer.writes() > 16 * BLOCKS)).await?;
        let written = writer.stop()?;
        let cluster = Self { lab, volume_id, replicas, device, written };
        cluster.wait_until_healthy().await?;
        Ok(cluster)
    }

    /// Injects `injuries`, and requires that the printed advice leads to a healthy cluster with the right
    /// data. A single fault must also get exactly the diagnosis of its row.
    pub async fn play(self, injuries: &[Injury]) -> Result<()> {
        for injury in injuries {
            injury.fault().inject(&self.lab, &[injury.node], DAMAGED_BLOCK).await?;
            if matches!(expected(injury.kind), Expected::Repaired) {
                holdfast(&self.lab, &["volume", "scrub", "db"])?;
            }
        }
        let writer = Stamper::flushing_every(1, &self.device, BLOCKS, self.written.clone())?;
        let mut remaining = injuries.to_vec();
        let mut outcome = match injuries {
            [injury] => self.check_row(*injury).await,
            _ => Ok(()),
        };
        if outcome.is_ok() {
            outcome = self.follow_advice(&mut remaining).await;
        }
        // The writer can stop only if its I/O completes.
        if outcome.is_err() {
            for injury in remaining {
                injury.fault().undo(&self.lab, &[injury.node]).await?;
            }
        }
        let recovered = self.wait_until_healthy().await;
        let written = writer.stop()?;
        outcome.and(recovered)?;

        ensure!(written.error.is_none(), "a write failed: {:?}", written.error);
        written.check(&self.device)?;
        let engine = self.lab.local_client(1)?;
        let differing =
            e2e::differing_blocks(&self.lab, 1, &engine, &self.volume_id, self.replicas);
        ensure!(differing.await? == 0, "the replicas differ");
        Ok(())
    }

    fn findings(&self) -> Result<Vec<Value>> {
        let status: Value = serde_json::from_str(&e2e::status(&self.lab, &["--json"])?)?;
        status["reasons"].as_array().cloned().context("`holdfast status` has no findings")
    }

    async fn check_row(&self, injury: Injury) -> Result<()> {
        let start = Instant::now();
        loop {
            let first = self.findings()?.first().cloned().unwrap_or_default();
            match expected(injury.kind) {
                Expected::Cause { condition, evidence, .. } => {
                    let evidence = evidence.replace("NODE", &injury.node_name());
                    if first["condition"] == condition
                        && first["text"].to_string().contains(&evidence)
                    {
                        println!("{}: {:.0?}: {}", injury.fault(), start.elapsed(), first["text"]);
                        return Ok(());
                    }
                    ensure!(start.elapsed() < LIMIT, "not {condition} with {evidence:?}: {first}");
                }
                Expected::Healthy if start.elapsed() < GOAL => {
                    ensure!(first.is_null(), "false alarm: {first}");
                }
                _ => return Ok(()),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes each repair that the first finding asks for, until no fault that needs one is `remaining`.
    async fn follow_advice(&self, remaining: &mut Vec<Injury>) -> Result<()> {
        let mut since = Instant::now();
        while remaining.iter().any(|injury| matches!(expected(injury.kind), Expected::Cause { .. }))
        {
            let findings = self.findings()?;
            if let Some(index) = remaining.iter().position(|one| one.is_repaired_after(&findings)) {
                let injury = remaining.remove(index);
                println!(
                    "{injury:?} is repaired after {:.0?}: {}",
                    since.elapsed(),
                    findings[0]["next"]
                );
                injury.fault().repair(&self.lab, &[injury.node]).await?;
                if !injury.is_of_switch() {
                    self.lab.start(injury.node)?;
                }
                since = Instant::now();
            } else if since.elapsed() > LIMIT {
                bail!("no advice repairs {remaining:?}:\n{}", e2e::status(&self.lab, &[])?);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn wait_until_healthy(&self) -> Result<()> {
        let mut findings = Vec::new();
        let healthy = eventually("status says healthy", async || {
            sleep(POLL_INTERVAL).await;
            findings = self.findings()?;
            Ok(findings.is_empty())
        });
        healthy.await.with_context(|| format!("status says {findings:?}"))
    }
}
