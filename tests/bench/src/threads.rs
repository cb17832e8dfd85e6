//! Runs blocking work in parallel threads.

use std::io::Result;

/// Runs each of `work` in its own thread and waits for all. Returns the first error, in the order
/// of `work`.
pub fn all(work: impl IntoIterator<Item: FnOnce() -> Result<()> + Send>) -> Result<()> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = work.into_iter().map(|work| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| returned(thread.join()))
    })
}

/// Returns a thread's result, or resumes its panic.
pub fn returned<T>(ended: std::thread::Result<T>) -> T {
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
