//! Finds a [report](manifest::report) in the log of a mover.

use jiff::Timestamp;
use serde_json::Value;

/// A time of the output, in whole seconds. The mover prints 0 for none.
pub fn time(unix_ms: u64) -> Option<Timestamp> {
    if unix_ms == 0 {
        return None;
    }
    Timestamp::from_second((unix_ms / 1000).cast_signed()).ok()
}

/// A log mixes standard output with standard error, and the mover prints its result on one line.
pub(super) fn last_json(log: &str) -> Option<Value> {
    let mut candidates = log.lines().rev().filter(|line| line.starts_with(['{', '[']));
    candidates.find_map(|line| serde_json::from_str(line).ok())
}
