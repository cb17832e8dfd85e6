//! What the checks of the ISR marks and of salvages remember.

use crate::check::blocks::Blocks;
use crate::content::Content;
use metadata::Volume;
use std::collections::BTreeMap;
use types::{ReplicaId, VolumeId};

/// The past of the volumes.
#[derive(Debug, Default)]
pub struct History {
    /// Each version of a volume's record since its last salvage.
    pub(super) records: BTreeMap<VolumeId, Vec<Volume>>,
    /// The block history at the time when a replica left the ISR.
    pub(super) left: BTreeMap<ReplicaId, Blocks>,
    /// The contents of the replicas for which a salvage has been proposed.
    pub(super) proposed: BTreeMap<ReplicaId, Vec<(u32, Content)>>,
}
