//! Waits for a state of a lab.

use anyhow::{Result, ensure};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// It only ends a hang, so it is many times what a state takes to arrive.
pub const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Polls `done` until it returns true. `what` describes the state for the error.
///
/// # Errors
/// The first error of `done`, or that [`TIMEOUT`] has expired.
pub async fn eventually(what: &str, mut done: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let end = Instant::now() + TIMEOUT;
    while !done().await? {
        ensure!(Instant::now() < end, "{what}: not within {TIMEOUT:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
