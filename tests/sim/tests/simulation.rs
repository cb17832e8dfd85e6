//! Runs many seeds of the cluster simulation and expects no violation.

use sim::clock::SEC;
use sim::counters::Counter;
use sim::run::{Options, run};
use sim::seeds::run_all;

/// `make prove` runs all seeds. `make test` always runs share 0 of `PARTS` equal shares
/// (`HOLDFAST_PART=0`).
const SEEDS: u64 = 2100;
const PARTS: u64 = 42;

#[test]
fn clusters_keep_their_guarantees_under_faults() {
    // scripts/mutants sets this to run fewer seeds for each mutant.
    let requested = std::env::var("HOLDFAST_SEEDS").ok().map(|seeds| seeds.parse::<u64>().unwrap());
    let each = SEEDS / PARTS;
    let seeds = match (requested, kit::part(PARTS)) {
        (Some(seeds), _) => 0..seeds,
        (None, Some(part)) => part * each..part * each + kit::share(each),
        (None, None) => 0..SEEDS,
    };
    println!("seeds {seeds:?}");
    let sum = run_all(seeds.clone(), &Options::default(), 2);
    let hours = sum.counters[Counter::Time] as f64 / SEC as f64 / 3600.0;
    println!("{hours:.1} cluster-hours\n{}", sum.last_line());
    for line in &sum.lines {
        println!("{line}");
    }
    assert_eq!(sum.violations, 0, "to reproduce: cargo run --profile simulator -p sim -- --seed S");
    // The few seeds of `make check` or of a mutant need not meet every kind of fault.
    if requested.is_none() && sum.seeds >= each {
        assert_eq!(sim::coverage::check(seeds, &sum.counters, 2), Vec::<String>::new());
    }
}

#[test]
fn a_seed_replays_bit_for_bit_and_another_one_differs() {
    let options = Options::default();
    let first = run(7, &options);
    let second = run(7, &options);
    let other = run(8, &options);
    assert_eq!((first.hash, first.events), (second.hash, second.events));
    assert_ne!(first.hash, other.hash);
    assert!(first.events > 1_000, "{} events", first.events);
}
