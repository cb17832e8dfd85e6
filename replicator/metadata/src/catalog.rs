//! The catalog: the part of the cluster's metadata that a pool stores about itself, so that its
//! replicas can be identified, decrypted and put back into service without any Raft log.

use crate::codec::{CodecError, take};
use crate::generation::Lineage;
use crate::key::WrappedKey;
use crate::node::Node;
use crate::state::{Snapshot, Volume};
use crate::timeline::{Position, Timeline};
use crate::version::ClusterVersion;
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

/// A pool's description of itself, which follows the applied state of the pool's node and may be
/// slightly behind the cluster. It is stored in the form of [`crate::encode`], followed by any
/// number of [`Amendment`]s in the same form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The first field, where [`crate::Versions::check_encoded`] finds it.
    pub version: ClusterVersion,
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
    /// The history that `applied` belongs to. No amendment changes it.
    #[serde(default, skip_serializing_if = "Timeline::is_empty")]
    pub timeline: Timeline,
}

/// Advances a catalog to a later Raft index. The entries that were current stay so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    pub applied: u64,
    /// The entries that are new or have changed.
    pub entries: Vec<CatalogEntry>,
}

impl Catalog {
    /// Decodes a stored catalog and applies its amendments.
    ///
    /// # Errors
    /// [`CodecError`] if the pool has no catalog, or one that this build cannot read.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut catalog, mut rest) = take::<Self>(bytes)?;
        let base = catalog.applied;
        while !rest.is_empty() {
            let amendment: Amendment;
            (amendment, rest) = take(rest)?;
            catalog.applied = amendment.applied;
            let entries = amendment.entries.into_iter();
            catalog.volumes.extend(
                entries.map(|entry| (entry.volume.volume, CatalogEntry { applied: base, ..entry })),
            );
        }
        for entry in catalog.volumes.values_mut().filter(|entry| entry.applied == base) {
            entry.applied = catalog.applied;
        }
        Ok(catalog)
    }

    #[must_use]
    pub fn position(&self) -> Position {
        Position { applied: self.applied, timeline: self.timeline.clone() }
    }

    /// The entry that describes `replica` of `volume`.
    #[must_use]
    pub fn entry(&self, volume: VolumeId, replica: ReplicaId) -> Option<&CatalogEntry> {
        self.orphans.get(&replica).or_else(|| self.volumes.get(&volume))
    }
}
