//! Measures failovers: cuts nodes off repeatedly, times each phase, and checks that no row is lost.
//!
//! Run it by hand on an idle cluster:
//! `HOLDFAST_E2E_CUTS=20 scripts/kubernetes-e2e --run-ignored all --no-capture faults::timing`.
//! `HOLDFAST_E2E_FAILURE_TIMEOUT=fast` changes the cluster's failure timeout first.

use kubernetes::TIMEOUT;
use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::timed_cut::{PHASES, Trial, choose_victim, print_heading, print_summary};
use std::time::Instant;

/// Returns the requested number of repetitions. If none is set, prints that `test` is skipped.
fn repetitions(test: &str) -> Option<usize> {
    let count = std::env::var("HOLDFAST_E2E_CUTS").ok().and_then(|count| count.parse().ok());
    if count.is_none() {
        println!("SKIPPED: {test}: runs only on request (HOLDFAST_E2E_CUTS=20)");
    }
    count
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
    if let Ok(timeout) = std::env::var("HOLDFAST_E2E_FAILURE_TIMEOUT") {
        cluster.administer(&["cluster", "failure-timeout", &timeout]).unwrap();
    }
    print_heading();
    let mut cuts = Vec::new();
    let mut previous: Option<Namespace> = None;
    for number in 0..count {
        // The previous database is deleted, and its node recovers, while this one starts.
        let cleanup = std::thread::spawn(move || drop(previous));
        let is_leader = number % 2 == 1;
        let victim = choose_victim(&cluster, is_leader).unwrap();
        let namespace = Namespace::new(&cluster, &format!("holdfast-e2e-cut-{number}")).unwrap();
        let trial = Trial::start(&cluster, &namespace, &victim, "pg-0.pg").unwrap();
        cleanup.join().unwrap();
        cluster.wait_healthy(TIMEOUT).unwrap();
        cuts.push(trial.cut(if is_leader { "leader" } else { "follower" }).unwrap());
        previous = Some(namespace);
    }
    for (index, phase) in PHASES.iter().enumerate() {
        print_summary(phase, cuts.iter().map(|times| times[index]).collect());
    }
}
