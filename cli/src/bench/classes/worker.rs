//! Runs the scripts in the pod of one class, with `kubectl exec`.

use super::limit::Usage;
use super::manifests::{self, CONTAINER, NODE_DIRECTORY};
use super::plan::{LOG_BYTES, Plan, Workload};
use super::replicators::Replicators;
use super::sample::Sample;
use crate::connection::kubectl::Kubectl;
use anyhow::{Context as _, Result, bail, ensure};
use client::api::Statistics;
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{ChildStdout, Command};

/// Enough to write the data of a default run at 2 MiB/s.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much longer than its workload a turn may take.
const TURN_TIMEOUT: Duration = Duration::from_secs(300);

/// What `prepare.sh` has printed. The values are not redacted.
pub type Facts = BTreeMap<String, String>;

pub struct Worker<'a> {
    pub kubectl: &'a Kubectl,
    pub namespace: &'a str,
    pub plan: &'a Plan,
    pub pod: String,
    /// `None` unless this is a Holdfast class whose counters can be read.
    pub replicators: Option<Replicators>,
}

/// The result of running one workload once.
#[derive(Clone, Copy, Debug)]
pub struct Turn {
    pub sample: Sample,
    pub usage: Option<Usage>,
}

#[derive(Default)]
struct Printed {
    text: String,
    marks: Vec<Mark>,
}

/// The counters at the start or at the end of a workload.
struct Mark {
    /// The time for which the node's CPUs have been idle, in ticks.
    idle: f64,
    /// The same for all states of the CPUs.
    total: f64,
    statistics: Option<Vec<Statistics>>,
}

impl Worker<'_> {
    pub async fn prepare(&self) -> Result<Facts> {
        let plan = self.plan;
        let mut arguments = vec![manifests::directory(&self.pod)];
        let sizes = [plan.file_bytes, LOG_BYTES, plan.small_scale, plan.large_scale];
        arguments.extend(sizes.map(|number| number.to_string()));
        arguments.push(plan.postgres_options());
        let printed =
            self.run(include_str!("scripts/prepare.sh"), &arguments, PREPARE_TIMEOUT).await?;
        let pairs = printed.text.lines().filter_map(|line| line.split_once('='));
        Ok(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    pub async fn measure(&self, workload: &Workload) -> Result<Turn> {
        let printed = self.run_workload(&manifests::directory(&self.pod), workload).await?;
        let sample = Sample::parse(workload.kind, &printed.text)?;
        let usage =
            self.usage(&printed.marks).inspect_err(|error| tracing::debug!("no usage: {error:#}"));
        Ok(Turn { sample, usage: usage.ok() })
    }

    /// Runs a workload of fio on the node's own disk instead of the volume.
    pub async fn measure_node(&self, workload: &Workload) -> Result<Sample> {
        Sample::parse(workload.kind, &self.run_workload(NODE_DIRECTORY, workload).await?.text)
    }

    async fn run_workload(&self, directory: &str, workload: &Workload) -> Result<Printed> {
        let words = [directory].into_iter().chain(workload.command.split(' '));
        let timeout = Duration::from_secs(self.plan.seconds) + TURN_TIMEOUT;
        self.run(
            include_str!("scripts/measure.sh"),
            &Vec::from_iter(words.map(str::to_owned)),
            timeout,
        )
        .await
    }

    fn usage(&self, marks: &[Mark]) -> Result<Usage> {
        let [start, end] = marks else { bail!("the script has printed {} marks", marks.len()) };
        let (Some(replicators), Some(before), Some(after)) =
            (&self.replicators, &start.statistics, &end.statistics)
        else {
            bail!("the replicators' counters were not read");
        };
        let usage = replicators.usage(before, after, self.plan.seconds as f64)?;
        let node_cpus = 1.0 - (end.idle - start.idle) / (end.total - start.total).max(1.0);
        Ok(Usage { node_cpus, ..usage })
    }

    async fn run(&self, script: &str, arguments: &[String], timeout: Duration) -> Result<Printed> {
        let exec = [
            "exec",
            "-n",
            self.namespace,
            &self.pod,
            "-c",
            CONTAINER,
            "--",
            "bash",
            "-c",
            script,
            "bench",
        ];
        let mut command = Command::from(self.kubectl.command(&exec));
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Otherwise Ctrl-C would reach kubectl first, and look like a failure of the class.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| self.kubectl.cannot_start())?;
        let stdout = child.stdout.take().context("no standard output")?;
        let running = async { tokio::join!(self.read(stdout), child.wait_with_output()) };
        let ended = tokio::time::timeout(timeout, running).await;
        let (printed, output) =
            ended.ok().with_context(|| format!("timed out after {timeout:?}"))?;
        let output = output?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        printed
    }

    /// Reads the replicators' counters as soon as a mark arrives, so that they cover only the workload.
    async fn read(&self, stdout: ChildStdout) -> Result<Printed> {
        let mut printed = Printed::default();
        let mut lines = BufReader::new(stdout).lines();
        while let Some(line) = lines.next_line().await? {
            let Some(states) = line.strip_prefix("@mark cpu") else {
                printed.text += &line;
                printed.text.push('\n');
                continue;
            };
            let statistics = match &self.replicators {
                Some(replicators) => replicators.read().await.ok(),
                None => None,
            };
            // proc_stat(5): user, nice, system, idle, iowait, irq, softirq and steal.
            let ticks: Vec<f64> =
                states.split_whitespace().take(8).filter_map(|count| count.parse().ok()).collect();
            let idle = ticks.iter().skip(3).take(2).sum();
            printed.marks.push(Mark { idle, total: ticks.iter().sum(), statistics });
        }
        Ok(printed)
    }
}
