//! Minimises a failing run: omits faults in ever smaller groups for as long as the run still fails.

use crate::run::{Options, Outcome, run};
use std::time::{Duration, Instant};

/// Omits as many faults as it can within `timeout`. Returns the smallest failing run, with its
/// trace.
#[must_use]
pub fn shrink(failed: &Outcome, options: &Options, timeout: Duration) -> Outcome {
    let begun = Instant::now();
    let count = failed.plan.faults.len();
    let mut without = vec![false; count];
    let try_without = |without: &[bool]| {
        let options = Options { without: without.to_vec(), ..options.clone() };
        run(failed.seed, &options).violation.is_some()
    };
    let mut group = count.div_ceil(2).max(1);
    loop {
        let mut helped = false;
        let mut at = 0;
        while at < count {
            let end = (at + group).min(count);
            if begun.elapsed() < timeout && without[at..end].contains(&false) {
                let mut attempt = without.clone();
                attempt[at..end].fill(true);
                if try_without(&attempt) {
                    without = attempt;
                    helped = true;
                }
            }
            at = end;
        }
        if begun.elapsed() >= timeout || (group == 1 && !helped) {
            break;
        }
        group = if group == 1 { 1 } else { group.div_ceil(2) };
    }
    run(failed.seed, &Options { without, keep_trace: true, ..options.clone() })
}
