//! The workload's access to the cluster, and the log of its operations.

use super::contents::Mismatch;
use crate::cluster::Lab;
use crate::daemons::HOLDFAST;
use crate::exec::run_async;
use anyhow::{Context as _, Result, bail};
use client::Client;
use client::api::ExportRequest;
use client::api::export_request::Source;
use client::api::export_response::Part;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

/// The deadline of a call. Long faults outlast it, so that some operations end in doubt.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a command or an export. It only ends a hang.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// How often operations of one kind have succeeded and failed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Count {
    /// Operations that succeeded.
    pub done: u64,
    /// Operations that a fault interrupted, or that the cluster refused.
    pub failed: u64,
}

/// One problem in the output of `holdfast status --json`.
#[derive(Debug, Deserialize)]
pub(super) struct Reason {
    pub(super) condition: String,
    pub(super) text: String,
    pub(super) next: String,
    /// Ids.
    pub(super) volumes: Vec<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Status {
    pub(super) health: String,
    pub(super) reasons: Vec<Reason>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.health)?;
        for Reason { condition, text, next, .. } in &self.reasons {
            write!(f, "\n  {condition}: {text}\n    next: {next}")?;
        }
        Ok(())
    }
}

struct Log {
    round_began: Instant,
    /// Of the current round.
    lines: Vec<String>,
    counts: BTreeMap<String, Count>,
}

/// A handle that all parts of the workload share.
#[derive(Clone)]
pub(super) struct Cluster {
    pub(super) lab: Lab,
    /// For calls to the leader.
    pub(super) leader: Client,
    log: Arc<Mutex<Log>>,
}

impl Cluster {
    pub(super) fn new(lab: Lab) -> Result<Self> {
        let leader = lab.client(1)?.with_deadline(CALL_TIMEOUT);
        let log = Log { round_began: Instant::now(), lines: Vec::new(), counts: BTreeMap::new() };
        Ok(Self { lab, leader, log: Arc::new(Mutex::new(log)) })
    }

    /// A client for the calls that concern one node.
    pub(super) fn node(&self, node: u64) -> Result<Client> {
        Ok(self.lab.local_client(node)?.with_deadline(CALL_TIMEOUT))
    }

    /// The command `holdfast --json ARGUMENTS`.
    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.lab.programs.join(HOLDFAST));
        command.envs(self.lab.variables()).env("RUST_LIB_BACKTRACE", "0");
        command.arg("--json").args(arguments);
        command
    }

    /// Runs `holdfast --json ARGUMENTS`, and returns its output.
    pub(super) async fn holdfast(&self, arguments: &[&str]) -> Result<String> {
        run(self.command(arguments)).await
    }

    pub(super) async fn status(&self) -> Result<Status> {
        // The exit status is an error unless the cluster is healthy.
        let output = self.command(&["status"]).kill_on_drop(true).output().await?;
        serde_json::from_slice(&output.stdout).with_context(|| {
            format!("holdfast status: {}", String::from_utf8_lossy(&output.stderr))
        })
    }

    /// Reads a whole volume or snapshot through the leader.
    pub(super) async fn export(&self, source: Source) -> Result<Vec<u8>> {
        let request = ExportRequest { source: Some(source), ..ExportRequest::default() };
        let mut stream = self.leader.export_image(&request).await?;
        let mut image = Vec::new();
        while let Some(response) = timeout(COMMAND_TIMEOUT, stream.message()).await?? {
            match response.part {
                Some(Part::SizeBytes(size)) => image = vec![0; size as usize],
                Some(Part::Chunk(chunk)) => {
                    let start = chunk.offset as usize;
                    let range = image.get_mut(start..start + chunk.data.len());
                    range.context("a chunk is beyond the end")?.copy_from_slice(&chunk.data);
                }
                Some(Part::End(_)) => return Ok(image),
                other => bail!("the export has returned {other:?}"),
            }
        }
        bail!("the export has ended early")
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the lines of the previous round.
    pub(super) fn begin_round(&self) {
        let mut log = self.log();
        log.round_began = Instant::now();
        log.lines.clear();
    }

    /// Adds a line to the log of this round.
    pub(super) fn note(&self, text: &str) {
        let mut log = self.log();
        let line = format!("{:7.2} s  {text}", log.round_began.elapsed().as_secs_f64());
        tracing::info!("{line}");
        log.lines.push(line);
    }

    /// Runs an operation that a fault may interrupt, logs it, and counts it under the first word of
    /// its `description`. Only a [`Mismatch`] is returned as an error.
    pub(super) async fn attempt(
        &self,
        description: &str,
        operation: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let began = Instant::now();
        let result = operation.await;
        let seconds = began.elapsed().as_secs_f64();
        match &result {
            Ok(()) => self.note(&format!("{description}: done in {seconds:.2} s")),
            Err(error) => self.note(&format!("{description}: FAILED in {seconds:.2} s: {error:#}")),
        }
        let kind = description.split([' ', '(']).next().unwrap_or_default();
        let mut log = self.log();
        let count = log.counts.entry(kind.into()).or_default();
        match result {
            Ok(()) => count.done += 1,
            Err(error) if error.is::<Mismatch>() => {
                return Err(error.context(description.to_owned()));
            }
            Err(_) => count.failed += 1,
        }
        Ok(())
    }

    /// The log of this round.
    pub(super) fn lines(&self) -> String {
        self.log().lines.join("\n")
    }

    /// The operations of all rounds, by kind.
    pub(super) fn counts(&self) -> BTreeMap<String, Count> {
        self.log().counts.clone()
    }
}

/// Runs a command of [`Cluster::command`], and returns its output.
pub(super) async fn run(command: Command) -> Result<String> {
    timeout(COMMAND_TIMEOUT, run_async(command)).await.context("`holdfast` did not exit")?
}
