//! Scrubs the files that the daemon reads only when it starts: the Raft log and the credentials.

use crate::meta::LogScrub;
use client::api::EventKind;
use control::Events;
use credentials::mirror;
use hostio::media::read_uncached;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A pass reads a few megabytes.
const SCRUB_INTERVAL: Duration = Duration::from_secs(600);

/// Scrubs now and then periodically, forever. The first pass gives new credentials their mirrors.
pub(crate) async fn run(log: LogScrub, credentials: Option<PathBuf>, events: Events) {
    loop {
        let log = log.clone();
        let credentials = credentials.clone();
        let repaired = tokio::task::spawn_blocking(move || pass(&log, credentials.as_deref()));
        for path in repaired.await.unwrap_or_default() {
            let message = format!(
                "{} was unreadable or corrupt, and was rewritten; check the disk below it",
                path.display()
            );
            events.local(EventKind::FileRepaired, None, None, &message);
        }
        tokio::time::sleep(SCRUB_INTERVAL).await;
    }
}

/// Returns the files that were repaired.
fn pass(log: &LogScrub, credentials: Option<&Path>) -> Vec<PathBuf> {
    let mut repaired = log.run().unwrap_or_else(|error| {
        tracing::warn!(?error, "cannot repair the Raft log yet");
        Vec::new()
    });
    for (path, is_valid) in credentials.into_iter().flat_map(credentials::file::all) {
        match mirror::scrub(&path, is_valid, read_uncached) {
            Ok(damaged) => repaired.extend(damaged),
            Err(error) => tracing::warn!(%error, "a file is not protected from a bad sector"),
        }
    }
    repaired
}
