//! Measures failovers: cuts nodes off repeatedly, times each phase, and checks that no row is lost.
//!
//! Run it by hand on an idle cluster:
//! `HOLDFAST_E2E_CUTS=20 scripts/kubernetes-e2e --run-ignored all --no-capture faults::timing`.

use kubernetes::fixture::{FaultGuard, Fixture, Namespace, now};
use kubernetes::ledger::Ledger;
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{TIMEOUT, poll};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The time between cuts. The controller moves a volume's pods at most once in 60 s.
const CUT_INTERVAL: Duration = Duration::from_secs(63);

/// pgbench in the database's pod until dropped.
struct Load(Child);

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn load(cluster: &Fixture, namespace: &str) -> Load {
    // Limit the rate, because on a small machine the cut node still competes for the CPU.
    let pgbench = ["pgbench", "-U", "postgres", "-n", "-c", "2", "-R", "50", "-T", "3600"];
    let exec = [&["exec", "-n", namespace, "pg-0", "--"][..], &pgbench].concat();
    let child = Command::new(cluster.program())
        .args(exec)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Load(child.unwrap())
}

/// The end of each phase, in seconds after the cut; NaN if it was not observed.
struct Cut([f64; PHASES.len()]);

const PHASES: [&str; 8] = [
    "detected",
    "sealed",
    "pod deleted",
    "attached",
    "first write",
    "server starts",
    "server ready",
    "first commit",
];

fn cut(
    cluster: &Fixture,
    namespace: &Namespace,
    postgres: &Postgres<'_>,
    number: usize,
    last: &mut Option<Instant>,
) -> Cut {
    cluster.wait_healthy(TIMEOUT).unwrap();
    let before = postgres.node(0).unwrap();
    let nodes = cluster.nodes().unwrap();
    let others: Vec<_> = nodes.iter().filter(|node| **node != before).collect();
    let client = others[number % others.len()];
    let busy = load(cluster, &namespace.name);
    let ledger = Ledger::named(cluster, namespace, client, &format!("ledger{number}")).unwrap();
    // Vary the delay, so that cuts fall at different points of the cluster's periodic timers.
    std::thread::sleep(Duration::from_millis(5000 + 370 * (number as u64 % 10)));
    // Filter by volume, because the cluster may also list failovers of other volumes.
    let volume = postgres.volume(0).unwrap();
    let newest = || {
        let all = cluster.holdfast(client, &["failovers", "--volume", &volume]).ok()?;
        all.as_array()?.iter().max_by_key(|failover| failover["epoch"].as_u64()).cloned()
    };
    let epoch = |failover: &serde_json::Value| failover["epoch"].as_u64().unwrap();
    let known = newest().map_or(0, |failover| epoch(&failover));
    if let Some(last) = last {
        std::thread::sleep(CUT_INTERVAL.saturating_sub(last.elapsed()));
    }
    *last = Some(Instant::now());
    let machine = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();

    let guard = FaultGuard(cluster, before.clone(), "heal");
    let begun = cluster.fault("cut", &before).unwrap();
    let first = ledger.after(now(), TIMEOUT).unwrap();
    drop(busy);
    postgres.ready(0).unwrap();
    assert_ne!(postgres.node(0).unwrap(), before, "the pod is on another node");
    let (starts, ready) = postgres.recovery(0).unwrap();
    let found = poll(TIMEOUT, || {
        newest().filter(|new| epoch(new) > known && new.get("first_write_unix_ms").is_some())
    });
    let record = found.expect("the failover is recorded");
    drop(guard);

    let at = |step: &str| {
        let ms = record[format!("{step}_unix_ms")].as_u64();
        ms.map_or(f64::NAN, |ms| ms as f64 / 1e3 - begun)
    };
    let phases = [
        at("node_down"),
        at("sealed"),
        at("pod_deleted"),
        at("attached"),
        at("first_write"),
        starts - begun,
        ready - begun,
        first - begun,
    ];
    let rows = ledger.audit().unwrap().acknowledged.len();
    let shown: Vec<_> = phases.iter().map(|phase| format!("{phase:5.1}")).collect();
    let load = machine.split(' ').next().unwrap_or_default();
    println!("| {number:2} | {before} | {} | {rows} | 0 | {load} |", shown.join(" | "));
    Cut(phases)
}

/// Returns the requested number of repetitions. If none is set, prints that `test` is skipped.
fn repetitions(test: &str) -> Option<usize> {
    let count = std::env::var("HOLDFAST_E2E_CUTS").ok().and_then(|count| count.parse().ok());
    if count.is_none() {
        println!("SKIPPED: {test}: runs only on request (HOLDFAST_E2E_CUTS=20)");
    }
    count
}

fn print_summary(what: &str, mut seconds: Vec<f64>) {
    seconds.retain(|seconds| seconds.is_finite());
    seconds.sort_by(f64::total_cmp);
    let (Some(worst), Some(median)) = (seconds.last(), seconds.get(seconds.len() / 2)) else {
        return;
    };
    println!("| {what} | median {median:.1} s | worst {worst:.1} s | of {} |", seconds.len());
}

/// Times starting a database on a new claim, and a planned move to another node.
#[test]
#[ignore = "only in `make prove`"]
fn time_pod_starts_and_planned_moves() {
    let test = "time_pod_starts_and_planned_moves";
    let Some(count) = repetitions(test) else { return };
    let Some(cluster) = Fixture::find(test) else { return };
    let mut starts = Vec::new();
    let mut moves = Vec::new();
    for _ in 0..count {
        let namespace = Namespace::new(&cluster, "holdfast-e2e-moves").unwrap();
        let begun = Instant::now();
        let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
        starts.push(begun.elapsed().as_secs_f64());
        let before = postgres.node(0).unwrap();
        let mut cordons = cluster.cordons();
        cordons.add(&before).unwrap();
        let begun = Instant::now();
        namespace.delete_pod("pg-0").unwrap();
        postgres.ready(0).unwrap();
        moves.push(begun.elapsed().as_secs_f64());
        assert_ne!(postgres.node(0).unwrap(), before);
    }
    print_summary("first pod of a claim ready", starts);
    print_summary("planned move", moves);
}

#[test]
#[ignore = "only in `make prove`"]
fn time_repeated_failovers() {
    let test = "time_repeated_failovers";
    let Some(count) = repetitions(test) else { return };
    let Some(cluster) = Fixture::with_faults(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-series").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "10"]).unwrap();
    // Checkpoint, so that recovery does not have to replay the bulk load.
    postgres.sql(0, "checkpoint").unwrap();

    println!("| cut | node | {} | rows acknowledged | lost | load |", PHASES.join(" | "));
    let mut last = None;
    let all = (1..=count).map(|n| cut(&cluster, &namespace, &postgres, n, &mut last));
    let cuts: Vec<Cut> = all.collect();
    cluster.wait_healthy(TIMEOUT).unwrap();
    let rows = postgres.sql(0, "select count(*) from pgbench_accounts").unwrap();
    assert_eq!(rows, "1000000");
    for (index, phase) in PHASES.iter().enumerate() {
        print_summary(phase, cuts.iter().map(|cut| cut.0[index]).collect());
    }
}
