//! Checks that queues stay bounded.
//!
//! Checked: in-flight disk operations per pool, connections, queued inputs of a metadata thread,
//! and entries in a Raft log. The `client` module checks that an engine answers every request
//! within the timeout of R4.
//!
//! Not checked: memory use in bytes.

/// The highest values seen in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bounds {
    disk: usize,
    connections: usize,
    meta: usize,
    log: usize,
    /// Log entries between two Raft snapshots.
    pub snapshot: usize,
}

/// Each hash request reads 16 blocks, and comparisons and resyncs keep several in flight.
const DISK: usize = 2048;
const CONNECTIONS: usize = 512;
const META: usize = 4096;

impl Bounds {
    /// Records the number of in-flight operations on a disk.
    pub fn disk_queue(&mut self, len: usize) {
        self.disk = self.disk.max(len);
    }

    /// Records the number of connections.
    pub fn connections(&mut self, len: usize) {
        self.connections = self.connections.max(len);
    }

    /// Records the number of queued inputs of a metadata thread.
    pub fn meta_queue(&mut self, len: usize) {
        self.meta = self.meta.max(len);
    }

    /// Records the length of a Raft log.
    pub fn log(&mut self, len: usize) {
        self.log = self.log.max(len);
    }

    /// Describes the first limit that was exceeded, if any.
    #[must_use]
    pub fn exceeded(&self) -> Option<String> {
        let log = self.snapshot * 2 + 600;
        [
            ("disk operations", self.disk, DISK),
            ("connections", self.connections, CONNECTIONS),
            ("queued metadata inputs", self.meta, META),
            ("Raft log entries", self.log, log),
        ]
        .into_iter()
        .find(|(_, seen, allowed)| seen > allowed)
        .map(|(what, seen, allowed)| format!("bounds: {seen} {what}, the limit is {allowed}"))
    }
}
