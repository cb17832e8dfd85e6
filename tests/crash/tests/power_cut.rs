//! No power cut loses data that the store acknowledged as durable. To show that the test can fail,
//! a disk that breaks its own guarantees must be detected.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use crash::run::{Plan, Tally, run};
use kit::disk::Lie;

/// The number of images in `make prove`. `make test` runs only the first of [`PARTS`] parts.
const IMAGES: u64 = 160_000;
const PARTS: u64 = 32;
/// The approximate number of seeds per part.
const SEEDS: u64 = 5;

#[test]
fn nothing_is_lost_whatever_survives_a_cut() {
    let (first, images) = match kit::part(PARTS) {
        Some(part) => (1 + part * SEEDS, kit::share(IMAGES / PARTS)),
        None => (1, IMAGES),
    };
    let next = AtomicU64::new(first);
    let done = AtomicU64::new(0);
    let total = Mutex::new(Tally::default());
    thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while done.load(Ordering::Relaxed) < images {
                    let tally = run(next.fetch_add(1, Ordering::Relaxed), Plan::DEFAULT);
                    done.fetch_add(tally.images, Ordering::Relaxed);
                    total.lock().unwrap().add(tally);
                }
            });
        }
    });
    let total = total.into_inner().unwrap();
    println!("{} images, {} prefixes", total.images, total.prefixes);
    println!("{} copy-backs, {} rebuilds", total.copy_backs, total.rebuilds);
    assert!(total.losses.is_empty(), "{}", total.losses.join("\n"));
    for (reached, corner) in [
        (total.exhaustive, "a moment of which every subset was tried"),
        (total.recoveries, "a recovery that was cut"),
        (total.kills, "a death of the process alone"),
        (total.unreadable, "a torn block that is unreadable"),
        (total.checkpoints, "a checkpoint"),
        (total.redirected, "a redirect extent"),
        (total.sparse, "a sparse extent"),
        (total.clones, "a clone"),
        (total.rebuilds, "a rebuild from a seed"),
        (total.copy_backs, "a copy-back"),
        (total.reverts, "a revert"),
        (total.growths, "a growth of the pool"),
    ] {
        assert!(reached > 0, "the workload did not reach {corner}");
    }
}

#[test]
fn a_disk_that_breaks_its_guarantees_is_detected() {
    for lie in [Lie::Syncs, Lie::DurableWrites, Lie::DataSyncs, Lie::Zeroing] {
        // Short runs, because a seed that does not expose the lie runs to its end.
        let plan = Plan { lie, boots: 1, actions: 100, ..Plan::DEFAULT };
        let found = (1..=40).find_map(|seed| run(seed, plan).losses.pop());
        println!("{lie:?}: {found:?}");
        assert!(found.is_some(), "{lie:?} was not detected");
    }
}

#[test]
fn a_seed_replays_everything() {
    let plan = Plan { actions: 60, ..Plan::DEFAULT };
    let one = run(7, plan);
    let two = run(7, plan);
    assert_eq!(format!("{one:?}"), format!("{two:?}"));
}
