//! Plants store bugs that are exposed for only a few milliseconds. The simulator rarely cuts power
//! in such a window, but this harness always does.
#![allow(clippy::unwrap_used)]

use crash::run::{Plan, run};
use types::plant::{Bug, plant};

#[test]
fn bugs_with_a_short_window_are_found() {
    let plan = Plan { boots: 1, ..Plan::DEFAULT };
    // Every eighth seed favors ends of sharing, and two in eight favor copy-backs and rebuilds.
    for (bug, first, step) in [
        (Bug::AckBeforeMap, 1, 1),
        (Bug::DifferencesIgnoreChain, 2, 8),
        (Bug::CopyBackBeforeUnshared, 10, 8),
        (Bug::OverwriteBeforeUnshared, 8, 8),
        (Bug::ReuseBeforeUnmapped, 1, 1),
        (Bug::DurableBeforeRecord, 1, 1),
        (Bug::DurableAlone, 6, 7),
    ] {
        plant(Some(bug));
        // A planted bug may make the store panic, which also counts as detection.
        let found = (0..100)
            .map(|n| first + n * step)
            .find_map(|seed| Some((seed, run(seed, plan).losses.pop()?)));
        plant(None);
        let (seed, loss) = found.unwrap_or_else(|| panic!("{bug:?} was planted but not detected"));
        println!("{bug:?}: {loss}");
        assert!(run(seed, plan).losses.is_empty(), "seed {seed} fails without it, too");
    }
}
