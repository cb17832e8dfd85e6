//! Ties a lab's lifetime to the command that created it, unless it existed before or is to be kept.

use crate::down::down_one;
use crate::guard::Guard;
use crate::state::Registry;
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) fn absolute(dir: &Path) -> Result<PathBuf> {
    std::path::absolute(dir).with_context(|| format!("--dir {}", dir.display()))
}

/// Returns a future that resolves to the signal's name on SIGINT, SIGTERM or SIGHUP. The handlers
/// are installed by this call, not at the first poll, so anything created afterwards is cleaned up.
pub(crate) fn termination_signal() -> Result<impl Future<Output = &'static str>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            _ = hangup.recv() => "SIGHUP",
        }
    })
}

/// Starts a guard if the command is going to remove its lab in [`finish`].
pub(crate) fn guard(dir: &Path, ours: bool, keep: bool) -> Result<Option<Guard>> {
    (ours && !keep).then(|| Guard::of(dir)).transpose()
}

/// Removes a command's lab unless `keep` is set, and returns the command's result.
pub(crate) fn finish(verdict: Result<()>, dir: &Path, ours: bool, keep: bool) -> Result<()> {
    if keep {
        say!("The lab is still running. To remove it: holdfast-lab down --dir {}", dir.display());
        return verdict;
    }
    match verdict {
        Ok(()) => down_one(dir),
        Err(error) if ours => Err(cleaned(error, dir)),
        Err(error) => Err(error),
    }
}

/// Whether the machine's registry has a lab in `dir`.
pub(crate) fn known(dir: &Path) -> Result<bool> {
    Ok(Registry::default().list()?.values().any(|known| known == dir))
}

/// Removes the lab of a failed command, and returns `error` with any cleanup failure added.
pub(crate) fn cleaned(error: anyhow::Error, dir: &Path) -> anyhow::Error {
    match down_one(dir) {
        Ok(()) => error,
        Err(left) => error.context(format!("and cleaning up failed: {left:#}")),
    }
}
