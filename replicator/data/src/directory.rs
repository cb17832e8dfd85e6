//! Which data thread of this node serves which pool. It is read only when a session or an engine
//! starts, and so adds no lock to the I/O path.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use types::PoolId;

/// The address of each pool's thread. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<PoolId, SocketAddr>>>);

impl Directory {
    /// Records that the thread at `address` now serves `pool`, and no other.
    pub(crate) fn assign(&self, address: SocketAddr, pool: PoolId) {
        let mut pools = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pools.retain(|_, thread| *thread != address);
        pools.insert(pool, address);
    }

    pub(crate) fn address_of(&self, pool: PoolId) -> Option<SocketAddr> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&pool).copied()
    }
}
