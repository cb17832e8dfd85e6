//! Blocking work, side by side.

use std::io::Result;

/// Runs each of `work` in a thread of its own, and waits for all. The error is that of the first one which has one.
pub fn all(work: impl IntoIterator<Item: FnOnce() -> Result<()> + Send>) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = work.into_iter().map(|work| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| returned(thread.join()))
    })
}

/// What work has returned. If it has panicked, so does the caller.
pub fn returned<T>(ended: std::thread::Result<T>) -> T {
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
