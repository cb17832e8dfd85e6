//! Allows one CreateSnapshot call at a time per snapshot name.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tonic::Status;
use types::ErrorCode;

/// Names of snapshots that this node, as the leader, is taking.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    names: Mutex<BTreeSet<String>>,
}

impl InFlight {
    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks `name`; ABORTED while another call of that name is in flight.
    pub(super) fn begin(&self, name: &str) -> Result<NameLock<'_>, Status> {
        if self.names().insert(name.to_owned()) {
            return Ok(NameLock { of: self, name: name.to_owned() });
        }
        Err(Status::aborted(
            ErrorCode::ConcurrentOperation
                .tag(format!("another call for snapshot {name:?} is in flight")),
        ))
    }
}

/// The lock on a snapshot name; released on drop.
pub(crate) struct NameLock<'n> {
    of: &'n InFlight,
    name: String,
}

impl Drop for NameLock<'_> {
    fn drop(&mut self) {
        self.of.names().remove(&self.name);
    }
}
