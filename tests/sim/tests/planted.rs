//! Checks that the simulator can find bugs: each planted bug must be detected within 1,000 seeds,
//! by a seed that passes without it. `make prove` tries five bugs that change daily.
//! To try all of them:
//! `cargo run --release -p sim --features planted-bugs -- --planted all`.
#![allow(clippy::unwrap_used)]

use sim::seeds::first_failure;
use std::time::{SystemTime, UNIX_EPOCH};
use types::plant::Bug;

const BUGS_PER_DAY: usize = 5;

#[test]
fn planted_bugs_are_found() {
    // A planted bug may make a state machine panic, which counts as detection.
    std::panic::set_hook(Box::new(|_| {}));
    let day = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 86_400;
    let first = usize::try_from(day).unwrap() * BUGS_PER_DAY;
    let mut missed = Vec::new();
    for number in first..first + BUGS_PER_DAY {
        let (bug, name) = Bug::ALL[number % Bug::ALL.len()];
        match first_failure(0..1000, bug, 2) {
            Some(outcome) => {
                println!("{name}: seed {}: {}", outcome.seed, outcome.violation.unwrap());
            }
            None => missed.push(name),
        }
    }
    assert!(missed.is_empty(), "planted bugs that were not detected: {missed:?}");
}
