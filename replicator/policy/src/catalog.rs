//! Derives the catalog with which a pool describes itself (R30).
//!
//! The catalog follows the applied state, but never forgets anything that is still in the pool: it
//! may be the only place that has the name and the key of an orphan (R31).

use crate::pool::orphans;
use metadata::{Amendment, Catalog, CatalogEntry, Location, State, Volume, WrappedKey};
use store::ReplicaInfo;

/// What to do with a pool's catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// The stored catalog agrees with the state.
    Current,
    Write(Catalog),
    /// The state lacks entries of the stored catalog, or does not assign this pool to this node.
    Wait,
}

/// Compares the `stored` catalog of the pool `at`, which contains `present`, with the applied state
/// of its node.
#[must_use]
pub fn update(
    state: &State,
    at: Location,
    stored: Option<&Catalog>,
    present: &[ReplicaInfo],
) -> Update {
    let none = Catalog::default();
    let stored = stored.unwrap_or(&none);
    if state.pool(at).is_none() || !state.position().includes(&stored.position()) {
        return Update::Wait;
    }
    let mut next = Catalog {
        version: state.version,
        node: at.node,
        // The index alone is worth a write, because it shows that a Raft log was rolled back.
        applied: state.applied,
        lineage: state.lineage.clone(),
        timeline: state.timeline.clone(),
        nodes: (*state.nodes).clone(),
        ..Catalog::default()
    };
    // A replica that has yet to be created is described too, so that its entry precedes its data.
    for (volume, _) in state.replicas_in(at) {
        next.volumes.insert(volume.volume, describe(state, volume, stored, present));
    }
    for found in orphans(state, present) {
        let Some(mut entry) = stored.entry(found.volume, found.replica).cloned() else { continue };
        // A replaced passphrase must not stay valid for an orphan of the volume.
        entry.key = newer(entry.key.as_ref(), state.keys.get(&entry.volume.volume));
        next.orphans.insert(found.replica, entry);
    }
    for found in present {
        if let Some(entry) = next.orphans.get(&found.replica).or(stored.volumes.get(&found.volume))
        {
            next.volumes.entry(entry.volume.volume).or_insert_with(|| entry.clone());
        }
    }
    if next == *stored { Update::Current } else { Update::Write(next) }
}

/// Brings `stored` up to date at the cost of the changes alone. It must stem from an [`update`]
/// with an earlier version of `state`. `None` if another [`update`] is needed: to erase a key, or
/// to keep what the state has forgotten but the pool may still hold.
#[must_use]
pub fn amend(state: &State, at: Location, stored: &Catalog) -> Option<Amendment> {
    let changes = state.changes_since(stored.applied)?;
    if !changes.nodes.is_empty()
        || stored.version != state.version
        || stored.timeline != state.timeline
    {
        return None;
    }
    let mut entries = Vec::new();
    for id in &changes.volumes {
        let volume = state
            .volumes
            .get(id)
            .filter(|volume| volume.replicas.values().any(|r| r.location() == at));
        if let Some(before) = stored.volumes.get(id) {
            let volume = volume?;
            let mut replicas =
                before.volume.replicas.values().filter(|replica| replica.pool == at.pool);
            let keeps_replicas =
                replicas.all(|replica| volume.replicas.contains_key(&replica.replica));
            let keeps_snapshots = before
                .snapshots
                .iter()
                .all(|snapshot| state.snapshots.contains_key(&snapshot.snapshot));
            let keeps_key = before.key.as_ref() == state.keys.get(id);
            let has_no_orphan = stored.orphans.values().all(|orphan| orphan.volume.volume != *id);
            let only_grows = keeps_replicas && keeps_snapshots && keeps_key && has_no_orphan;
            if !only_grows {
                return None;
            }
        }
        if let Some(volume) = volume {
            entries.push(describe(state, volume, stored, &[]));
        }
    }
    Some(Amendment { applied: state.applied, entries })
}

/// Whether the node that has `catalog` may follow a quorum that has lost entries of that catalog (R32). What
/// only the pool knows then becomes an orphan, but a replica that has peers could be served or overwritten in
/// place of a newer one.
///
/// The node's own log ends at `last_index`. After a crash, it has applied that log only as far as `state`.
#[must_use]
pub fn may_rewind(state: &State, last_index: u64, catalog: &Catalog) -> bool {
    last_index >= catalog.applied
        && !state.position().diverges_from(&catalog.position())
        && catalog.volumes.values().all(|entry| entry.volume.replicas.len() <= 1)
}

/// The entry of a volume that has a recorded replica in the pool.
fn describe(
    state: &State,
    volume: &Volume,
    stored: &Catalog,
    present: &[ReplicaInfo],
) -> CatalogEntry {
    let before = stored.volumes.get(&volume.volume);
    let recorded = || present.iter().filter(|found| volume.replicas.contains_key(&found.replica));
    let unknown = before.iter().flat_map(|entry| &entry.snapshots).filter(|record| {
        !state.snapshots.contains_key(&record.snapshot)
            && !volume.deleted_snapshots.contains(&record.snapshot)
            && recorded().any(|found| found.snapshots.contains(&record.snapshot))
    });
    CatalogEntry {
        applied: state.applied,
        volume: volume.clone(),
        snapshots: state.snapshots_of(volume.volume).chain(unknown).cloned().collect(),
        key: newer(state.keys.get(&volume.volume), before.and_then(|entry| entry.key.as_ref())),
    }
}

/// `key`, or `other` if that is a later generation of it.
fn newer(key: Option<&WrappedKey>, other: Option<&WrappedKey>) -> Option<WrappedKey> {
    let key = key?;
    match other {
        Some(other) if other.generation > key.generation => Some(other.clone()),
        _ => Some(key.clone()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::{Cluster, VOLUME, pool, replica};
    use metadata::{Command, encode};
    use types::NodeId;

    #[test]
    fn amended_catalog_equals_a_rewritten_one() {
        // A change, and the entries in its amendment if it has one.
        type Row = (fn(&mut Cluster), Option<usize>);
        let rows: [Row; 8] = [
            (|_| {}, None),
            (|c| c.volume(&[1, 2]), Some(1)),
            (|c| _ = c.attach(1), Some(1)),
            (|c| _ = c.done(Command::RecordAction { volume: None, message: "m".into() }), Some(0)),
            (|c| c.detach(), Some(1)),
            (|c| _ = c.done(Command::NodeDown { node: NodeId(3) }), None),
            (
                |c| _ = c.done(Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false }),
                Some(1),
            ),
            (|c| _ = c.done(Command::ReplicaDeleted { replica: replica(1) }), None),
        ];
        let mut cluster = Cluster::new();
        let mut bytes = Vec::new();
        let at = Location { node: NodeId(1), pool: pool(1) };
        for (row, (change, expected)) in rows.into_iter().enumerate() {
            change(&mut cluster);
            let stored = Catalog::decode(&bytes).unwrap_or_default();
            let Update::Write(whole) = update(&cluster.state, at, Some(&stored), &[]) else {
                panic!("row {row}")
            };
            let amendment = amend(&cluster.state, at, &stored);
            assert_eq!(
                amendment.as_ref().map(|amendment| amendment.entries.len()),
                expected,
                "row {row}"
            );
            match amendment {
                Some(amendment) => bytes.extend(encode(&amendment).unwrap()),
                None => bytes = encode(&whole).unwrap(),
            }
            assert_eq!(Catalog::decode(&bytes), Ok(whole), "row {row}");
        }
    }
}
