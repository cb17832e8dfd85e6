//! Finds the orphans in a pool, and describes them from its catalog (R31). An orphan is a replica or
//! a snapshot that has no record in the metadata.

use crate::family::has_seed_data;
use crate::pool::{self, as_found};
use metadata::{
    Adoption, Catalog, CatalogEntry, Location, ReplicaState, Snapshot, SnapshotState, State,
};
use store::ReplicaInfo;
use types::{Epoch, ReplicaId, SnapshotId, VolumeId};

/// An orphan replica, or an orphan snapshot on a recorded replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    pub replica: ReplicaInfo,
    /// `None` if the replica itself is the orphan.
    pub snapshot: Option<SnapshotId>,
    /// `None` if the catalog was damaged.
    pub entry: Option<CatalogEntry>,
}

/// The orphans among `present`. An object that is newer than `state` looks like one too, so `state`
/// must include everything that was committed before the pool was listed.
#[must_use]
pub fn find(state: &State, catalog: &Catalog, present: &[ReplicaInfo]) -> Vec<Orphan> {
    let orphan = |found: &ReplicaInfo, snapshot| Orphan {
        replica: found.clone(),
        snapshot,
        entry: catalog.entry(found.volume, found.replica).cloned(),
    };
    // A replica that was never sealed is deleted automatically, unless it is a clone with data.
    let used = pool::orphans(state, present)
        .filter(|found| found.sealed > Epoch(0) || found.allocated > 0);
    let mut orphans: Vec<Orphan> = used.map(|found| orphan(found, None)).collect();
    for found in present {
        let Some(volume) = state.volumes.get(&found.volume) else { continue };
        if volume.replicas.get(&found.replica).is_some_and(|r| r.state != ReplicaState::Deleting) {
            let unknown = found.snapshots.iter().filter(|id| {
                !state.snapshots.contains_key(id) && !volume.deleted_snapshots.contains(id)
            });
            orphans.extend(unknown.map(|id| orphan(found, Some(*id))));
        }
    }
    orphans
}

/// An orphan that cannot be adopted, because no user may see the data of its seed (R23).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "orphan {0} was never in sync, and may contain data of another volume; remove it with \
     `holdfast orphan delete {0}`"
)]
pub struct HasSeedData(pub ReplicaId);

impl Orphan {
    /// The id of the snapshot or the replica.
    #[must_use]
    pub fn id(&self) -> String {
        self.snapshot.map_or_else(|| self.replica.replica.to_string(), |id| id.to_string())
    }

    /// The record of one of the replica's snapshots. If the catalog has none, the snapshot is named
    /// after its id.
    #[must_use]
    pub fn snapshot_record(&self, snapshot: SnapshotId) -> Snapshot {
        let mut known = self.entry.iter().flat_map(|entry| &entry.snapshots);
        let record = known.find(|record| record.snapshot == snapshot).cloned();
        let record = record.unwrap_or_else(|| Snapshot {
            snapshot,
            name: String::new(),
            claim: String::new(),
            volume: self.replica.volume,
            size: self.replica.size,
            requested_size: self.replica.size,
            fs_type: self.entry.as_ref().and_then(|entry| entry.volume.fs_type),
            created_unix_ms: 0,
            state: SnapshotState::Ready,
            replicas: [self.replica.replica].into(),
            hidden: false,
            group: None,
            sequence: None,
        });
        let name = if record.name.is_empty() { snapshot.to_string() } else { record.name };
        Snapshot { name, ..record }
    }

    /// Plans the adoption of an orphan replica in its pool. The volume keeps its id and its name if
    /// they are free. Otherwise it gets the id `unused`, and a name that ends in part of the
    /// replica's id. `name` overrides the name.
    ///
    /// # Errors
    /// [`HasSeedData`].
    pub fn adoption(
        &self,
        state: &State,
        Location { node, pool }: Location,
        unused: VolumeId,
        name: Option<String>,
    ) -> Result<Adoption, HasSeedData> {
        let found = &self.replica;
        let former = self.entry.as_ref().map(|entry| entry.volume.clone());
        let is_seed = former.as_ref().is_some_and(|former| has_seed_data(former, found));
        if is_seed && !found.snapshots_only {
            return Err(HasSeedData(found.replica));
        }
        let name = name.unwrap_or_else(|| match former.as_ref().map(|former| &former.name) {
            Some(name) if state.volume_by_name(name).is_none() => name.clone(),
            name => {
                // A name has at most 128 bytes.
                let name = name.filter(|name| name.len() < 120).map_or("orphan", String::as_str);
                format!("{name}-{:.8}", self.id())
            }
        });
        let key = self.entry.as_ref().and_then(|entry| entry.key.as_ref());
        Ok(Adoption {
            volume: if state.volumes.contains_key(&found.volume) { unused } else { found.volume },
            name,
            node,
            pool,
            incarnation: found.incarnation,
            found: as_found(found),
            snapshots_only: found.snapshots_only,
            former,
            snapshots: found.snapshots.iter().map(|id| self.snapshot_record(*id)).collect(),
            key: key.or(state.keys.get(&found.volume)).cloned(),
        })
    }
}
