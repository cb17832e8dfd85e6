//! Joins the replicas in a pool with what its catalog says about them. The fields from the catalog
//! are `None` if it is missing or has no entry. Sizes are in bytes.

use metadata::{Catalog, FsType, Lifecycle, WrappedKey};
use serde::Serialize;
use store::{Image, OfflinePool, OfflineReplica};
use types::{ClusterId, Epoch, NodeId, PoolId, ReplicaId, SnapshotId, VolumeId};

#[derive(Debug, Serialize)]
pub(super) struct Listing {
    pub(super) cluster: ClusterId,
    pub(super) pool: PoolId,
    pub(super) capacity: u64,
    /// The node that wrote the catalog, and the Raft index that it had applied.
    pub(super) node: Option<NodeId>,
    pub(super) applied: Option<u64>,
    pub(super) nodes: Vec<Node>,
    pub(super) volumes: Vec<Volume>,
    /// Why the data may be incomplete or wrong although no block is reported as damaged.
    pub(super) damage: Vec<String>,
    /// Findings that do not affect the data.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Node {
    pub(super) node: NodeId,
    pub(super) name: String,
    pools: Vec<PoolId>,
    control_address: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Volume {
    pub(super) volume: VolumeId,
    pub(super) replica: ReplicaId,
    pub(super) name: Option<String>,
    pub(super) claim: Option<String>,
    /// `None` if the volume was deleted and only its snapshots are left.
    pub(super) size: Option<u64>,
    pub(super) allocated: u64,
    fs_type: Option<&'static str>,
    pub(super) encrypted: Option<bool>,
    /// Whether the replica had all of the volume's data when its node last heard from the cluster.
    pub(super) in_sync: Option<bool>,
    /// The epoch that the replica is sealed at.
    pub(super) epoch: Epoch,
    pub(super) clean: bool,
    pub(super) snapshots: Vec<Snapshot>,
    #[serde(skip)]
    pub(super) head: Option<Image>,
    #[serde(skip)]
    pub(super) key: Option<WrappedKey>,
}

#[derive(Debug, Serialize)]
pub(super) struct Snapshot {
    pub(super) snapshot: SnapshotId,
    pub(super) name: Option<String>,
    pub(super) size: u64,
    created_unix_ms: Option<u64>,
    /// Whether the cluster had recorded that this replica has the whole snapshot.
    pub(super) confirmed: bool,
    #[serde(skip)]
    pub(super) image: Image,
}

impl Listing {
    pub(super) fn of(pool: &OfflinePool<'_>) -> Self {
        let summary = pool.summary();
        let catalog = Catalog::decode(&summary.catalog).ok();
        let catalog = catalog.as_ref();
        let nodes = catalog.iter().flat_map(|catalog| catalog.nodes.values()).map(|node| Node {
            node: node.node,
            name: node.name.clone(),
            pools: node.pools.iter().map(|pool| pool.id).collect(),
            control_address: node.control_address.clone(),
        });
        let mut volumes: Vec<_> =
            pool.replicas().iter().map(|stored| Volume::of(stored, catalog)).collect();
        volumes.sort_by_key(Volume::label);
        let overwritten = summary
            .overwritten
            .iter()
            .map(|found| format!("the pool was overwritten with {found}"));
        let mut notes: Vec<_> =
            summary.degraded.iter().map(|part| format!("{part} is damaged or outdated")).collect();
        if catalog.is_none() && !volumes.is_empty() {
            notes.push("the pool has no readable catalog, so names and keys are unknown".into());
        }
        Self {
            cluster: summary.cluster,
            pool: summary.pool,
            capacity: summary.capacity,
            node: catalog.map(|catalog| catalog.node),
            applied: catalog.map(|catalog| catalog.applied),
            nodes: nodes.collect(),
            volumes,
            damage: overwritten.chain(summary.damage.iter().map(ToString::to_string)).collect(),
            notes,
        }
    }
}

impl Volume {
    fn of(stored: &OfflineReplica, catalog: Option<&Catalog>) -> Self {
        let OfflineReplica { volume, replica, allocated, sealed, clean, head, .. } = *stored;
        let entry = catalog.and_then(|catalog| catalog.entry(volume, replica));
        let record = entry.map(|entry| &entry.volume);
        let snapshots = stored.snapshots.iter().map(|&(snapshot, image)| {
            let record = entry.and_then(|entry| {
                entry.snapshots.iter().find(|record| record.snapshot == snapshot)
            });
            Snapshot {
                snapshot,
                name: record.map(|record| record.name.clone()),
                size: image.size,
                created_unix_ms: record.map(|record| record.created_unix_ms),
                confirmed: record.is_some_and(|record| record.replicas.contains(&replica)),
                image,
            }
        });
        Self {
            volume,
            replica,
            name: record.map(|record| record.name.clone()),
            claim: record.map(|record| record.claim.clone()),
            size: head.map(|head| head.size),
            allocated,
            fs_type: record.and_then(|record| record.fs_type).map(FsType::as_str),
            encrypted: entry.map(|entry| entry.key.is_some()),
            in_sync: record.map(|record| {
                record.isr.contains(&replica) && record.lifecycle != Lifecycle::Populating
            }),
            epoch: sealed,
            clean,
            snapshots: snapshots.collect(),
            head,
            key: entry.and_then(|entry| entry.key.clone()),
        }
    }

    /// The name, or the id if the name is unknown.
    pub(super) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.volume.to_string())
    }
}

impl Snapshot {
    /// The name, or the id if the name is unknown.
    pub(super) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.snapshot.to_string())
    }
}
