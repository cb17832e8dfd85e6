//! Tells a machine whose kernel hangs from one whose replicator does. Only the latter is a fault of
//! Holdfast, which a restart would hide.

use crate::layout::Layout;
use std::fs;
use std::time::{Duration, Instant};

/// Longer than a boot on a busy host.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Watches the file that a machine's init script extends several times a second.
pub(crate) struct Watchdog {
    pub(crate) node: u64,
    length: u64,
    changed: Instant,
}

impl Watchdog {
    pub(crate) fn new(node: u64) -> Self {
        Self { node, length: 0, changed: Instant::now() }
    }

    /// Whether the calls of the last [`TIMEOUT`] have seen no heartbeat.
    pub(crate) fn has_expired(&mut self, layout: &Layout) -> bool {
        let file = super::jobs(layout, self.node).join("heartbeats");
        let length = fs::metadata(file).map_or(0, |metadata| metadata.len());
        if length != self.length {
            self.length = length;
            self.changed = Instant::now();
        }
        self.changed.elapsed() >= TIMEOUT
    }
}
