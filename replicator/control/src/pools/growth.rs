//! Expands a pool when its device or file has grown.

use super::disks::Disk;
use crate::clock::until_next;
use crate::node::Node;
use client::api::Notice;
use core::error::Error;
use core::time::Duration;
use store::Admin;

const INTERVAL: Duration = Duration::from_secs(2);

/// Follows the size of the disk, forever.
pub(super) async fn run(node: &Node, disk: &Disk) {
    // The last measurement, and the one to which the open pool has been expanded.
    let mut last = None;
    let mut done = None;
    let mut view = disk.watch();
    loop {
        runtime::sleep(until_next(INTERVAL)).await;
        if view.has_changed().unwrap_or(false) {
            done = None;
        }
        let Some(gauge) = view.borrow_and_update().gauge.clone() else { continue };
        let size = gauge.size().await;
        // A file that is being extended passes through many sizes.
        let is_steady = last == size;
        last = size;
        if !is_steady || size == done {
            continue;
        }
        let Some(bytes) = size else { continue };
        match expand(disk, bytes).await {
            Ok(()) => done = size,
            Err(error) => node.events.report(Notice {
                reason: "PoolNotExpanded".into(),
                message: format!("the pool {} cannot use its new space: {error}", disk.path()),
                warning: true,
                ..Notice::default()
            }),
        }
    }
}

async fn expand(disk: &Disk, size: u64) -> Result<(), Box<dyn Error + Send + Sync>> {
    if let Ok(before) = disk.data.pool().await
        && before.size < size
        && let Some(gauge) = disk.view().gauge
    {
        // After a power cut, the file must be as large as the pool's superblock says.
        let preallocated = gauge.sync().await?;
        disk.data.admin(Admin::Grow { size, preallocated }).await?;
        let capacity = disk.data.pool().await?.capacity;
        if capacity > before.capacity {
            disk.set_capacity(capacity);
        }
    }
    Ok(())
}
