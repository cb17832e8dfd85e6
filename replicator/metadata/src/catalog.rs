//! The catalog: the part of the cluster's metadata that a pool stores about itself, so that its
//! replicas can be identified, decrypted and put back into service without any Raft log.

use crate::generation::Lineage;
use crate::key::WrappedKey;
use crate::node::Node;
use crate::state::{Snapshot, Volume};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{NodeId, ReplicaId, VolumeId};

/// What a pool knows about one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// The Raft index at which these records were current.
    pub applied: u64,
    pub volume: Volume,
    pub snapshots: Vec<Snapshot>,
    /// `None` if the volume is not encrypted.
    pub key: Option<WrappedKey>,
}

/// A pool's description of itself, stored in the form of [`crate::encode`]. It follows the applied
/// state of the pool's node, so it may be slightly behind the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The node that wrote the catalog.
    pub node: NodeId,
    /// The Raft index that this node had applied.
    pub applied: u64,
    pub lineage: Lineage,
    /// The cluster's nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// The volumes that have a replica in the pool. An entry stays for as long as the replica
    /// does, even if the cluster's metadata no longer know it.
    pub volumes: BTreeMap<VolumeId, CatalogEntry>,
    /// For each replica that the metadata no longer know, the last entry that listed it. The pool
    /// may also have a newer replica of the same volume, which `volumes` then describes.
    pub orphans: BTreeMap<ReplicaId, CatalogEntry>,
}

impl Catalog {
    /// The entry that describes `replica` of `volume`.
    #[must_use]
    pub fn entry(&self, volume: VolumeId, replica: ReplicaId) -> Option<&CatalogEntry> {
        self.orphans.get(&replica).or_else(|| self.volumes.get(&volume))
    }
}
