//! Group snapshots (R26). A group has no record of its own: each member names it, so that it is
//! stored in the pools' catalogs and recovered with them.

use serde::{Deserialize, Serialize};
use types::GroupSnapshotId;

/// The most volumes in one group snapshot.
pub const MAX_GROUP_MEMBERS: usize = 100;

/// Snapshots of different volumes that were taken at one moment, and are deleted together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSnapshot {
    pub id: GroupSnapshotId,
    pub name: String,
    /// How many snapshots were taken. Fewer exist if one was lost with its replicas.
    pub members: usize,
}
