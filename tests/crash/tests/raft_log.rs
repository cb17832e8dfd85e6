//! No power cut loses anything that the Raft log acknowledged, and a directory that breaks its
//! guarantees is detected.

use crash::files::FileLie;
use crash::raft::{RaftPlan, run};
use crash::run::Tally;

/// Images of the log in `make prove`. `make test` runs only the first of [`PARTS`] parts.
const IMAGES: u64 = 100_000;
const PARTS: u64 = 4;

#[test]
fn nothing_acknowledged_is_lost() {
    let mut total = Tally::default();
    let images = if kit::part(PARTS).is_some() { kit::share(IMAGES / PARTS) } else { IMAGES };
    let mut seed = 0;
    while total.images < images && total.losses.is_empty() {
        seed += 1;
        total.add(run(seed, RaftPlan::DEFAULT));
    }
    println!("{seed} seeds, {} images, {} prefixes", total.images, total.prefixes);
    assert!(total.losses.is_empty(), "{}", total.losses.join("\n"));
    assert!(total.recoveries > 0 && total.kills > 0, "{total:?}");
}

#[test]
fn a_directory_that_breaks_its_guarantees_is_detected() {
    for lie in [FileLie::Syncs, FileLie::Names] {
        let plan = RaftPlan { lie, ..RaftPlan::DEFAULT };
        let found = (1..=20).find_map(|seed| run(seed, plan).losses.pop());
        println!("{lie:?}: {found:?}");
        assert!(found.is_some(), "{lie:?} was not detected");
    }
}
