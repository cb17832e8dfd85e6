//! Waits for the demo's clients to make progress, by polling their journals.

use crate::canary::CanaryLog;
use crate::journal;
use crate::ledger::{self, Files};
use anyhow::{Result, bail};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use tokio::time::{self, sleep};
use types::Instant;

/// The number of connections over which the ledger client commits.
pub(super) const LEDGER_CLIENTS: u32 = 2;
/// Timeout for each step of the demo. It only ends a hang, so it is many times the expected time.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(600);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the ledger client has committed on `target`, and both canaries, whose journals are
/// in `canaries`, have succeeded once. A cut before that would prove nothing.
pub(crate) async fn wait_for_clients(
    ledger: &Files,
    target: SocketAddr,
    canaries: &Path,
) -> Result<()> {
    wait_for_commit(ledger, target).await?;
    for name in ["commit", "read"] {
        let find = || Ok(CanaryLog::read(&canaries.join(name))?.successes.first().copied());
        poll(&format!("a successful {name} by the canary"), find).await?;
    }
    Ok(())
}

/// Waits for the ledger client's first connection to `target`, and returns its time.
pub(crate) async fn wait_for_connection(ledger: &Files, target: SocketAddr) -> Result<Instant> {
    let path = ledger.connections();
    let here = |entry: &journal::Entry| entry.text.ends_with(&format!(" {target}"));
    let find = || Ok(journal::read(&path)?.into_iter().find(here).map(|entry| entry.at));
    poll(&format!("the ledger client to connect to {target}"), find).await
}

/// Waits for the first ledger commit that `target` acknowledges, and returns its time.
pub(crate) async fn wait_for_commit(ledger: &Files, target: SocketAddr) -> Result<Instant> {
    let find = || {
        let rows = ledger::acknowledged(ledger, LEDGER_CLIENTS)?;
        let there = rows.iter().filter(|(_, _, address)| *address == target);
        Ok(there.map(|(_, at, _)| *at).min())
    };
    poll(&format!("the ledger client to commit on {target}"), find).await
}

/// Calls `find` until it returns a value. `what` completes the sentence "timed out waiting for".
async fn poll<T>(what: &str, mut find: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let end = time::Instant::now() + STEP_TIMEOUT;
    loop {
        if let Some(found) = find()? {
            return Ok(found);
        }
        if time::Instant::now() >= end {
            bail!("timed out after {STEP_TIMEOUT:?} waiting for {what}");
        }
        sleep(POLL_INTERVAL).await;
    }
}
