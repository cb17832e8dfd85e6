//! What the tasks and calls that work on the pool's catalog and orphans share.

use client::api::Orphan;
use tokio::sync::{Mutex, watch};

#[derive(Default)]
pub(super) struct PoolContents {
    /// Held from reading the catalog to writing it, so that an older one never replaces a newer.
    pub(super) catalog: Mutex<()>,
    /// Held while orphans are listed, adopted or deleted.
    pub(super) orphan_operation: Mutex<()>,
    /// The orphans that the leader has confirmed (R31).
    pub(super) orphans: watch::Sender<Vec<Orphan>>,
}
