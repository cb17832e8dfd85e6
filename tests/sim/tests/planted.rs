//! Checks that the simulator can find bugs: each planted bug must be detected within 1,000 seeds,
//! by a seed that passes without it. `make test` always tries the first two bugs
//! (`HOLDFAST_PART=0`), and `make prove` tries five that change daily. To try all of them:
//! `cargo run --release -p sim --features planted-bugs -- --planted all`.
#![allow(clippy::unwrap_used)]

use sim::seeds::first_failure;
use std::time::{SystemTime, UNIX_EPOCH};
use types::plant::Bug;

const BUGS_PER_DAY: usize = 5;
const BUGS_PER_PART: usize = 2;

#[test]
fn planted_bugs_are_found() {
    // A planted bug may make a state machine panic, which counts as detection.
    std::panic::set_hook(Box::new(|_| {}));
    let (turn, count) = match kit::part(Bug::ALL.len() as u64) {
        Some(part) => (part, BUGS_PER_PART),
        None => {
            let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
            (seconds / 86_400, BUGS_PER_DAY)
        }
    };
    let first = usize::try_from(turn).unwrap() * count;
    let mut missed = Vec::new();
    for number in first..first + count {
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
