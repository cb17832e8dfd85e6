//! Sectors that cannot be read.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How an unreadable sector behaves. It fails every read request that includes its block of 4 KiB.
/// The kernel merges adjacent requests before the disk sees them, and then fails all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BadSector {
    /// How long the disk retries before it fails a read.
    pub delay: Duration,
    /// Whether the disk serves no other request meanwhile, as a SATA disk does.
    pub stalls_disk: bool,
    /// Whether the sector is readable again once a write has reached the medium.
    pub curable: bool,
}

impl BadSector {
    /// A sector of a SATA disk, which a write cures. A NAS disk fails a read after 7 s, and a
    /// desktop disk after about 20 s.
    #[must_use]
    pub const fn failing_after(seconds: u64) -> Self {
        Self { delay: Duration::from_secs(seconds), stalls_disk: true, curable: true }
    }
}
