//! A `kubectl drain` that runs while a scenario goes on.

use crate::fixture::{Fixture, SYSTEM};
use crate::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use anyhow::{Context as _, Result, bail, ensure};
use std::io::{BufRead as _, BufReader, Lines};
use std::process::{Child, ChildStderr, Command, Stdio};

/// Selects the guard pods.
pub const GUARDS: &str = "app.kubernetes.io/component=guard";

/// Waits until every node has a guard that is ready and has its budget.
///
/// # Errors
/// If they do not appear.
pub fn wait_for_guards(cluster: &Fixture) -> Result<()> {
    let nodes = cluster.nodes()?.len();
    let found = poll(TIMEOUT, || {
        let budgets = cluster.get(&["poddisruptionbudgets", "-n", SYSTEM, "-l", GUARDS]).ok()?;
        let budgets = budgets["items"].as_array()?.iter();
        let healthy = budgets.filter(|budget| budget["status"]["currentHealthy"] == 1);
        (healthy.count() == nodes).then_some(())
    });
    found.context("not every node has a ready guard")
}

/// A running drain. Dropping it ends kubectl, and leaves the node cordoned.
#[derive(Debug)]
pub struct Drain {
    kubectl: Child,
    errors: Lines<BufReader<ChildStderr>>,
}

impl Drain {
    /// Drains the pods of `node` that match `selector`, or all if it is empty.
    ///
    /// # Errors
    /// If kubectl cannot be started.
    pub fn start(cluster: &Fixture, node: &str, selector: &str) -> Result<Self> {
        let mut kubectl = Command::new(cluster.program())
            .args(["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", KUBECTL_TIMEOUT])
            .arg(format!("--pod-selector={selector}"))
            .stderr(Stdio::piped())
            .spawn()?;
        let errors = BufReader::new(kubectl.stderr.take().context("no standard error")?).lines();
        Ok(Self { kubectl, errors })
    }

    /// Waits until kubectl prints an error or a warning that contains `part`.
    ///
    /// # Errors
    /// If the drain ends before that.
    pub fn says(&mut self, part: &str) -> Result<()> {
        for line in self.errors.by_ref() {
            let line = line?;
            println!("{line}");
            if line.contains(part) {
                return Ok(());
            }
        }
        bail!("the drain ended without saying {part:?}")
    }

    /// Waits until the node is drained.
    ///
    /// # Errors
    /// If the drain fails or times out.
    pub fn finish(mut self) -> Result<()> {
        for line in self.errors.by_ref() {
            println!("{}", line?);
        }
        ensure!(self.kubectl.wait()?.success(), "the drain failed");
        Ok(())
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        drop(self.kubectl.kill());
        drop(self.kubectl.wait());
    }
}
