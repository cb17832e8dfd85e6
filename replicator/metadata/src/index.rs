//! The secondary indexes of the state, and the lookups that use them. Each lookup takes time in
//! proportion to its result, and not to the number of volumes.

use crate::event::Event;
use crate::history::Changes;
use crate::key::WrappedKey;
use crate::node::Location;
use crate::state::{Lifecycle, Replica, ReplicaState, Snapshot, SnapshotState, State, Volume};
use crate::table::Record;
use rpds::RedBlackTreeMapSync as Map;
use std::collections::BTreeSet;
use types::{GroupSnapshotId, NodeId, ReplicaId, SnapshotId, VolumeId};

/// Selects volumes in [`crate::Table::find`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeKey {
    /// The volume with this name that is not deleted.
    Name(String),
    Replica(ReplicaId),
    ReplicaOn(NodeId),
    AttachedTo(NodeId),
    /// Volumes with a replica in this pool that is incomplete or being deleted.
    InTransit(Location),
    /// Volumes of this group with a replica that is to stay on this node.
    Group(String, NodeId),
    /// See [`stateful_set`].
    StatefulSet(String),
    /// Volumes whose unfinished creation or revert needs this snapshot.
    Source(SnapshotId),
    /// Volumes with a replica that starts from this snapshot, and has not joined the ISR.
    Seed(SnapshotId),
    Populating,
    Reverting,
    /// Volumes that are attached internally, or fenced and not yet sealed.
    Supervised,
    /// Volumes with a client or a server.
    Shared,
    /// Volumes of which this node is a client or the server.
    SharedWith(NodeId),
    Migrating,
    /// Volumes with this [`Volume::origin`].
    Origin(VolumeId),
    /// Volumes with anything in [`Volume::losses`].
    Damaged,
}

/// Selects snapshots in [`crate::Table::find`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SnapshotKey {
    /// The visible snapshot with this name.
    Name(String),
    Volume(VolumeId),
    Group(GroupSnapshotId),
    GroupName(String),
    /// Snapshots that are hidden or being taken.
    Temporary,
}

/// What the claims of one StatefulSet have in common: Kubernetes names them `TEMPLATE-SET-ORDINAL`,
/// and database operators number theirs likewise. `claim` is `namespace/name`.
#[must_use]
pub fn stateful_set(claim: &str) -> Option<&str> {
    let (set, ordinal) = claim.rsplit_once('-')?;
    ordinal.parse::<u16>().is_ok().then_some(set)
}

/// The replicas in one pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolTotals {
    pub(crate) replicas: u64,
    /// How many of them are being deleted.
    pub(crate) deleting: u64,
    /// Bytes. No sum of sizes overflows this type.
    pub(crate) provisioned: u128,
}

/// Sums over all volumes.
#[derive(Clone, Default, PartialEq)]
pub struct VolumeTotals {
    pools: Map<Location, PoolTotals>,
    snapshots_only: usize,
}

impl Volume {
    fn needs_space(&self, replica: &Replica) -> bool {
        self.lifecycle != Lifecycle::Deleting
            && matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready)
    }

    /// The nodes of the replicas that are neither failed, leaving nor deleted.
    pub(crate) fn staying_nodes(&self) -> impl Iterator<Item = NodeId> {
        let stays = |r: &&Replica| self.needs_space(r) && !self.is_deleted() && !r.leaving;
        self.replicas.values().filter(stays).map(|replica| replica.node)
    }

    fn shares(&self) -> impl Iterator<Item = (Location, PoolTotals)> {
        self.replicas.values().map(|replica| {
            let deleting = u64::from(replica.state == ReplicaState::Deleting);
            let provisioned = if self.needs_space(replica) { self.reserved().into() } else { 0 };
            (replica.location(), PoolTotals { replicas: 1, deleting, provisioned })
        })
    }
}

impl Record for Volume {
    type Key = VolumeKey;
    type Totals = VolumeTotals;

    fn keys(&self) -> Vec<VolumeKey> {
        let mut keys = Vec::with_capacity(12);
        for replica in self.replicas.values() {
            keys.extend([VolumeKey::Replica(replica.replica), VolumeKey::ReplicaOn(replica.node)]);
            keys.extend(replica.seed.map(VolumeKey::Seed));
            let complete = self.is_replicated() && self.isr.contains(&replica.replica);
            if !complete || replica.state == ReplicaState::Deleting {
                keys.push(VolumeKey::InTransit(replica.location()));
            }
        }
        if !self.is_deleted() {
            keys.push(VolumeKey::Name(self.name.clone()));
            keys.extend(stateful_set(&self.claim).map(|set| VolumeKey::StatefulSet(set.into())));
        }
        if let Some(group) = &self.constraints.group {
            keys.extend(self.staying_nodes().map(|node| VolumeKey::Group(group.clone(), node)));
        }
        if self.lifecycle == Lifecycle::Creating {
            keys.extend(self.source.and_then(|source| source.snapshot()).map(VolumeKey::Source));
        }
        if let Some(revert) = self.revert
            && self.reverting_to().is_some()
        {
            keys.extend([
                VolumeKey::Reverting,
                VolumeKey::Source(revert.to),
                VolumeKey::Source(revert.undo),
            ]);
        }
        if self.lifecycle == Lifecycle::Populating {
            keys.push(VolumeKey::Populating);
        }
        keys.extend(self.attachment.attached_node().map(VolumeKey::AttachedTo));
        if self.internal || self.attachment.awaits_seal() {
            keys.push(VolumeKey::Supervised);
        }
        if self.migration.is_some() {
            keys.push(VolumeKey::Migrating);
        }
        keys.extend(self.origin.map(VolumeKey::Origin));
        if !self.losses.is_empty() {
            keys.push(VolumeKey::Damaged);
        }
        if self.share.is_in_use() {
            keys.push(VolumeKey::Shared);
            keys.extend(
                self.share.clients.values().map(|client| VolumeKey::SharedWith(client.node)),
            );
            keys.extend(self.share.server.map(|server| VolumeKey::SharedWith(server.node)));
        }
        keys
    }

    fn tally(totals: &mut VolumeTotals, old: Option<&Self>, new: Option<&Self>) {
        let is_snapshots_only = |volume: &Self| volume.lifecycle == Lifecycle::SnapshotsOnly;
        let was = old.is_some_and(is_snapshots_only);
        let is = new.is_some_and(is_snapshots_only);
        totals.snapshots_only = totals.snapshots_only + usize::from(is) - usize::from(was);
        let old = Vec::from_iter(old.into_iter().flat_map(Self::shares));
        let new = Vec::from_iter(new.into_iter().flat_map(Self::shares));
        if old == new {
            return;
        }
        for (at, share) in new {
            let mut sum = totals.pools.get(&at).copied().unwrap_or_default();
            sum.replicas += share.replicas;
            sum.deleting += share.deleting;
            sum.provisioned += share.provisioned;
            totals.pools.insert_mut(at, sum);
        }
        for (at, share) in old {
            let Some(sum) = totals.pools.get_mut(&at) else { continue };
            sum.replicas -= share.replicas;
            sum.deleting -= share.deleting;
            sum.provisioned -= share.provisioned;
            if sum.replicas == 0 {
                totals.pools.remove_mut(&at);
            }
        }
    }
}

impl Record for Snapshot {
    type Key = SnapshotKey;
    type Totals = ();

    fn keys(&self) -> Vec<SnapshotKey> {
        let mut keys = vec![SnapshotKey::Volume(self.volume)];
        if self.is_visible() {
            keys.push(SnapshotKey::Name(self.name.clone()));
        }
        if let Some(group) = &self.group {
            keys.extend([SnapshotKey::Group(group.id), SnapshotKey::GroupName(group.name.clone())]);
        }
        if self.hidden || self.state == SnapshotState::Creating {
            keys.push(SnapshotKey::Temporary);
        }
        keys
    }
}

impl Record for Event {
    type Key = ();
    type Totals = ();
}

impl Record for WrappedKey {
    type Key = ();
    type Totals = ();
}

impl State {
    /// Finds a volume by name, ignoring deleted ones.
    #[must_use]
    pub fn volume_by_name(&self, name: &str) -> Option<&Volume> {
        self.volumes.find(VolumeKey::Name(name.into())).next()
    }

    /// Finds a visible snapshot by name.
    #[must_use]
    pub fn snapshot_by_name(&self, name: &str) -> Option<&Snapshot> {
        self.snapshots.find(SnapshotKey::Name(name.into())).next()
    }

    /// Finds a group snapshot by name.
    #[must_use]
    pub fn group_by_name(&self, name: &str) -> Option<GroupSnapshotId> {
        Some(self.snapshots.find(SnapshotKey::GroupName(name.into())).next()?.group.as_ref()?.id)
    }

    /// The members of a group snapshot, which are all ready.
    pub fn group_members(&self, group: GroupSnapshotId) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find(SnapshotKey::Group(group))
    }

    /// The snapshots of `volume`, in any state.
    pub fn snapshots_of(&self, volume: VolumeId) -> impl Iterator<Item = &Snapshot> {
        self.snapshots.find(SnapshotKey::Volume(volume))
    }

    /// Finds a volume whose unfinished creation or revert needs `snapshot`.
    #[must_use]
    pub fn depending_on(&self, snapshot: SnapshotId) -> Option<&Volume> {
        self.volumes.find(VolumeKey::Source(snapshot)).next()
    }

    /// Finds a replica and its volume.
    #[must_use]
    pub fn replica(&self, replica: ReplicaId) -> Option<(&Volume, &Replica)> {
        let volume = self.volumes.find(VolumeKey::Replica(replica)).next()?;
        Some((volume, volume.replicas.get(&replica)?))
    }

    /// All replicas on `node`, with their volumes.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = (&Volume, &Replica)> {
        let volumes = self.volumes.find(VolumeKey::ReplicaOn(node));
        volumes
            .flat_map(|v| v.replicas.values().map(move |r| (v, r)))
            .filter(move |(_, r)| r.node == node)
    }

    /// The volumes that are attached to `node`, or attaching there.
    pub fn attached_to(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        self.volumes.find(VolumeKey::AttachedTo(node))
    }

    /// The volumes of which `node` is a client or the server.
    pub fn shared_with(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        self.volumes.find(VolumeKey::SharedWith(node))
    }

    /// The number of volumes, without those that only keep their snapshots.
    #[must_use]
    pub fn volume_count(&self) -> usize {
        self.volumes.len() - self.volumes.totals().snapshots_only
    }

    pub(crate) fn pool_totals(&self, at: Location) -> PoolTotals {
        self.volumes.totals().pools.get(&at).copied().unwrap_or_default()
    }

    /// What has changed since the state at index `applied`. `None` if that is no longer known, in
    /// which case the caller must assume that everything has.
    #[must_use]
    pub fn changes_since(&self, applied: u64) -> Option<Changes> {
        if applied == self.applied { Some(Changes::default()) } else { self.history.after(applied) }
    }

    /// The changed volumes, and those that have a replica, a client or their attachment on a changed node.
    #[must_use]
    pub fn affected_by(&self, changes: Changes) -> BTreeSet<VolumeId> {
        let Changes { nodes, mut volumes } = changes;
        for node in nodes {
            let there = self.volumes.find(VolumeKey::ReplicaOn(node)).chain(self.attached_to(node));
            volumes.extend(there.chain(self.shared_with(node)).map(|volume| volume.volume));
        }
        volumes
    }
}
