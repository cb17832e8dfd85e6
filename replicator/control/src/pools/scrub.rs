//! Schedules the scrub of a pool's metadata, and words its findings
//! (docs/internals/decisions/pool-format.md).

use super::disks::Disk;
use client::api::Notice;
use core::time::Duration;
use store::{Admin, MetadataPart};

/// The time between opening a pool and its first scrub, which is left to attachments and resyncs.
const FIRST_DELAY: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Scrubs the disk's pool whenever that is due, forever.
pub(super) async fn run(disk: &Disk) {
    let mut view = disk.watch();
    loop {
        tokio::select! {
            biased;
            _ = view.wait_for(|view| view.closed.is_some()) => {}
            () = scrub_periodically(disk) => {}
        }
        if view.wait_for(|view| view.closed.is_none()).await.is_err() {
            return;
        }
    }
}

async fn scrub_periodically(disk: &Disk) {
    runtime::sleep(FIRST_DELAY).await;
    loop {
        // The store reports its findings, and its failure, as events.
        let _ = disk.data.admin(Admin::ScrubMetadata).await;
        runtime::sleep(INTERVAL).await;
    }
}

/// The event for [`store::Event::MetadataDamaged`] in the pool at `path`.
pub(crate) fn repaired(path: &str, part: MetadataPart) -> Notice {
    let message = format!(
        "{part} of the pool {path} was damaged, and is rewritten; no data was lost. If this \
         recurs, check the disk and run `holdfast pool drain`"
    );
    Notice { reason: "PoolMetadataRepaired".into(), message, warning: true, ..Notice::default() }
}

/// The event for [`store::Event::LogEndUnreadable`] in the pool at `path`.
pub(crate) fn log_end_unreadable(path: &str) -> Notice {
    let message = format!(
        "the block after the end of the log of the pool {path} was unreadable, and was taken for a \
         write that a power cut tore. If there was no power cut, the pool may have lost its last \
         change: scrub its volumes"
    );
    Notice { reason: "PoolLogEndUnreadable".into(), message, warning: true, ..Notice::default() }
}
