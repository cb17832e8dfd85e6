//! Cuts off the node of a busy database, times each phase of the failover, and checks that no row is lost.

use crate::fixture::{FaultGuard, Fixture, Namespace, now};
use crate::ledger::{Ledger, Server};
use crate::postgres::{Postgres, Spec};
use crate::{TIMEOUT, poll};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How long the client commits before the cut, while the setup stops using the CPU.
const WARM_UP_SECONDS: f64 = 2.0;

/// The phases of a failover, in order.
pub const PHASES: [&str; 8] = [
    "detected",
    "sealed",
    "pod deleted",
    "attached",
    "first write",
    "server starts",
    "server ready",
    "first commit",
];

/// The end of each of the [`PHASES`], in seconds after the cut; NaN if it was not observed.
pub type Times = [f64; PHASES.len()];

/// A database under load, and a client on another node. Each cut needs a new one, because the controller
/// moves the pods of a volume at most once in 60 s.
pub struct Trial<'a> {
    cluster: &'a Fixture,
    postgres: Postgres<'a>,
    ledger: Ledger<'a>,
    load: Load,
    victim: String,
    client: String,
}

/// pgbench in the database's pod, until dropped.
struct Load(Child);

impl Load {
    fn start(cluster: &Fixture, namespace: &Namespace) -> Result<Self> {
        // Limit the rate, because on a small machine the cut node still competes for the CPU.
        let pgbench = ["pgbench", "-U", "postgres", "-n", "-c", "2", "-R", "50", "-T", "3600"];
        let mut command = Command::new(cluster.program());
        command.args(["exec", "-n", &namespace.name, "pg-0", "--"]).args(pgbench);
        Ok(Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl<'a> Trial<'a> {
    /// Starts the database on `victim`. Its client connects to the name `host`.
    ///
    /// # Errors
    /// If kubectl fails, or the database starts on another node.
    pub fn start(
        cluster: &'a Fixture,
        namespace: &'a Namespace,
        victim: &str,
        host: &'static str,
    ) -> Result<Self> {
        let spec = Spec { node: Some(victim.to_owned()), ..Spec::default() };
        let postgres = Postgres::start(cluster, namespace, &spec)?;
        ensure!(postgres.node(0)? == victim, "the database does not run on {victim}");
        postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "10"])?;
        // Recovery should not have to replay the bulk load.
        postgres.sql(0, "checkpoint")?;
        let client = cluster.nodes()?.into_iter().find(|node| node != victim);
        let client = client.context("the cluster has only one node")?;
        let load = Load::start(cluster, namespace)?;
        let ledger = Ledger::eager(Server { pod: "pg-0", host }, cluster, namespace, &client)?;
        Ok(Self { cluster, postgres, ledger, load, victim: victim.to_owned(), client })
    }

    /// Cuts the node off until the client commits again, and prints a row that begins with `label`.
    ///
    /// # Errors
    /// If the database does not move, or loses a row.
    pub fn cut(self, label: &str) -> Result<Times> {
        let Self { cluster, postgres, ledger, load, victim, client } = self;
        let volume = postgres.volume(0)?;
        let machine = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        ledger.after(now() + WARM_UP_SECONDS, TIMEOUT)?;
        // Cuts must fall at different points of the cluster's periodic timers.
        std::thread::sleep(Duration::from_secs_f64(now().fract()));

        let guard = FaultGuard(cluster, victim.clone(), "heal");
        let begun = cluster.fault("cut", &victim)?;
        let first_commit = ledger.after(now(), TIMEOUT)?;
        drop(load);
        let pod = postgres.ready(0)?;
        ensure!(pod["spec"]["nodeName"] != victim.as_str(), "the pod is still on {victim}");
        let (starts, ready) = postgres.recovery(0)?;
        let record = poll(TIMEOUT, || complete_record(cluster, &client, &volume));
        let record = record.context("the failover is not recorded")?;
        let rows = ledger.audit()?.acknowledged.len();
        let accounts = postgres.sql(0, "select count(*) from pgbench_accounts")?;
        ensure!(accounts == "1000000", "{accounts} accounts are left");
        drop(guard);

        let recorded =
            |step: &str| record[format!("{step}_unix_ms")].as_f64().map_or(f64::NAN, |ms| ms / 1e3);
        let ends = [
            recorded("node_down"),
            recorded("sealed"),
            recorded("pod_deleted"),
            recorded("attached"),
            recorded("first_write"),
            starts,
            ready,
            first_commit,
        ];
        let times = ends.map(|end| end - begun);
        let cells = times.map(|time| format!("{time:5.2}")).join(" | ");
        let load = machine.split(' ').next().unwrap_or_default();
        println!("| {label} | {victim} | {cells} | {rows} | 0 | {load} |");
        Ok(times)
    }
}

/// The failover of `volume`, once it has all its steps.
fn complete_record(cluster: &Fixture, node: &str, volume: &str) -> Option<Value> {
    let failovers = cluster.holdfast(node, &["failovers", "--volume", volume]).ok()?;
    let mut failovers = failovers.as_array()?.iter();
    failovers.find(|failover| failover.get("first_write_unix_ms").is_some()).cloned()
}

/// Prints the heading for the rows of [`Trial::cut`].
pub fn print_heading() {
    println!("| cut | node | {} | rows acknowledged | lost | load |", PHASES.join(" | "));
}

/// Prints the median and the worst of some times.
pub fn print_summary(what: &str, mut seconds: Vec<f64>) {
    seconds.retain(|seconds| seconds.is_finite());
    seconds.sort_by(f64::total_cmp);
    let Some(worst) = seconds.last() else { return };
    let count = seconds.len();
    let median = f64::midpoint(seconds[(count - 1) / 2], seconds[count / 2]);
    println!("| {what} | median {median:.2} s | worst {worst:.2} s | of {count} |");
}

/// The node of Holdfast's Raft leader or, without `is_leader`, a follower. It has no taint.
///
/// # Errors
/// If the cluster has no such node in time.
pub fn choose_victim(cluster: &Fixture, is_leader: bool) -> Result<String> {
    let found = poll(TIMEOUT, || {
        let mut nodes = cluster.nodes().ok()?;
        nodes.retain(|node| cluster.taints(node).is_ok_and(|taints| taints.is_empty()));
        let status = cluster.holdfast(nodes.first()?, &["cluster", "status"]).ok()?;
        let members = status["nodes"].as_array()?;
        if members.iter().any(|member| member["state"] != "up") {
            return None;
        }
        let leader = members.iter().find(|member| member["node"] == status["leader"])?;
        nodes.into_iter().find(|node| (leader["name"] == node.as_str()) == is_leader)
    });
    found.context("no node can be cut off")
}
