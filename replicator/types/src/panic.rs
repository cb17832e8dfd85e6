//! Turns a panic into an error, so that a bug in one part of the daemon does not end the others.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A longer message is cut, because it ends up in events and in `holdfast status`.
const MAX_CHARS: usize = 300;

/// The first line of a panic's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Holdfast panicked: {0}")]
pub struct Panic(String);

/// Runs `work`.
///
/// # Errors
/// It panicked. The caller must then discard all state that `work` may have changed.
#[inline]
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| {
        let message = match payload.downcast_ref::<String>() {
            Some(formatted) => formatted.as_str(),
            None => payload.downcast_ref::<&str>().copied().unwrap_or("no message"),
        };
        Panic(message.lines().next().unwrap_or_default().chars().take(MAX_CHARS).collect())
    })
}
