//! Waits for a state by polling it.

use std::time::{Duration, Instant};

/// Calls `check` at each `interval` until it returns a value. Returns `None` after `timeout`.
pub fn poll<T>(
    timeout: Duration,
    interval: Duration,
    mut check: impl FnMut() -> Option<T>,
) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = check();
        if found.is_some() || begun.elapsed() >= timeout {
            return found;
        }
        std::thread::sleep(interval);
    }
}

/// Polls a state of this machine until `done` returns true.
///
/// # Panics
/// After 30 s, which only ends a hang. `what` describes the state.
#[track_caller]
pub fn until(what: &str, mut done: impl FnMut() -> bool) {
    let found = poll(Duration::from_secs(30), Duration::from_millis(1), || done().then_some(()));
    assert!(found.is_some(), "timed out waiting until {what}");
}
