//! Finds damaged and missing objects, and the backups that need them.

use crate::backend::Backend;
use crate::error::Result;
use crate::layout::object_path;
use crate::lock::Mode;
use crate::manifest::Backup;
use crate::repository::{Files, Progress, Repository};
use rustic_core::{FileType, Id, PackedId, TreeId};
use std::collections::{BTreeMap, BTreeSet};

/// Stands for the object of data that no index mentions.
const UNINDEXED: &str = "data that no index lists";

/// How much a check does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Depth {
    /// Compares only the sizes of packs.
    Quick,
    /// Reads every byte.
    Full,
    /// Also moves damaged objects to `holdfast/quarantine` and corrects the index. The next backup of a
    /// volume then stores the lost data again if the volume still has them, which heals older backups too.
    Repair,
}

/// An object that is damaged or missing.
#[derive(Debug)]
pub struct Problem {
    /// Its path in the target.
    pub object: String,
    /// The backups that have data in it.
    pub backups: Vec<Backup>,
}

impl Repository {
    /// Returns the problems that there were before any repair.
    ///
    /// # Errors
    /// [`crate::Error::Target`]: an outage is never reported as damage.
    pub fn check(&self, depth: Depth, progress: Progress<'_>) -> Result<Vec<Problem>> {
        let (backend, _lock) = match depth {
            Depth::Repair => {
                self.target.check_deletable()?;
                self.lock(Mode::Exclusive).map(|(backend, lock)| (backend, Some(lock)))?
            }
            _ => self.lock_for_reading()?,
        };
        // In this order, a backup that finishes meanwhile is not mistaken for damage.
        let catalog = backend.catalog()?;
        let (backups, unreadable) = self.backups(&backend)?;
        let mut inventory = self.inventory(&backend)?;

        let listed = backend.listing(FileType::Snapshot)?;
        let mut snapshots = Vec::from_iter(&catalog & &backend.catalog()?);
        snapshots.retain(|id| !listed.contains_key(id));
        let mut packs = BTreeSet::from_iter(inventory.broken().copied());
        let (mut done, total) = (0, inventory.indexed.values().copied().map(u64::from).sum());
        for (id, size) in inventory.indexed.iter().filter(|_| depth != Depth::Quick) {
            packs.extend(damaged(&backend, FileType::Pack, *id)?);
            done += u64::from(*size);
            progress(done, total);
        }
        for id in &unreadable {
            snapshots.extend(damaged(&backend, FileType::Snapshot, *id)?);
        }
        let mut objects = Vec::from_iter(packs.iter().map(|id| object_path(FileType::Pack, id)));
        objects.extend(snapshots.iter().map(|id| object_path(FileType::Snapshot, id)));
        objects.extend(inventory.damaged_indexes.iter().map(|id| object_path(FileType::Index, id)));

        let unreadable = unreadable.iter().map(|id| object_path(FileType::Snapshot, id));
        let mut problems = BTreeMap::from_iter(
            objects.iter().cloned().chain(unreadable).map(|it| (it, Vec::new())),
        );
        let files = self.files(&backend.showing(FileType::Index, inventory.indexes))?;
        let mut walk = Walk { files, packs: &packs, visited: BTreeMap::new() };
        for backup in backups {
            for object in walk.tree(backup.tree)? {
                problems.entry(object).or_default().push(backup.clone());
            }
        }
        if depth == Depth::Repair {
            objects.iter().try_for_each(|object| self.target.quarantine(object))?;
            backend.update_catalog(&[], &snapshots)?;
            inventory.indexed.retain(|id, _| !packs.contains(id));
            self.reindex(&backend, inventory.indexed)?;
            self.adopt_packs(&backend)?;
            // A backup without a readable manifest could not even be deleted.
            let (_, nameless) = self.backups(&backend)?;
            nameless
                .iter()
                .try_for_each(|id| self.target.quarantine(&object_path(FileType::Snapshot, id)))?;
            backend.update_catalog(&[], &nameless)?;
        }
        Ok(problems.into_iter().map(|(object, backups)| Problem { object, backups }).collect())
    }
}

fn damaged(backend: &Backend, kind: FileType, id: Id) -> Result<Option<Id>> {
    match backend.verified(kind, &id) {
        Err(error) if error.is_damage() => Ok(Some(id)),
        read => read.map(|_| None),
    }
}

struct Walk<'a> {
    files: Files,
    /// The damaged ones.
    packs: &'a BTreeSet<Id>,
    visited: BTreeMap<TreeId, BTreeSet<String>>,
}

impl Walk<'_> {
    /// The damaged objects that a tree needs.
    fn tree(&mut self, id: TreeId) -> Result<BTreeSet<String>> {
        if let Some(known) = self.visited.get(&id) {
            return Ok(known.clone());
        }
        let nodes = match self.files.nodes(id) {
            Err(error) if error.is_damage() => None,
            read => Some(read?),
        };
        let mut objects = BTreeSet::from_iter(self.culprit(&id, nodes.is_none()));
        for node in nodes.into_iter().flatten() {
            objects
                .extend(node.content.iter().flatten().filter_map(|blob| self.culprit(blob, false)));
            if let Some(subtree) = node.subtree {
                objects.extend(self.tree(subtree)?);
            }
        }
        self.visited.insert(id, objects.clone());
        Ok(objects)
    }

    fn culprit(&self, blob: &impl PackedId, unreadable: bool) -> Option<String> {
        let Ok(entry) = self.files.rustic.get_index_entry(blob) else {
            return Some(UNINDEXED.into());
        };
        (unreadable || self.packs.contains(&*entry.pack))
            .then(|| object_path(FileType::Pack, &entry.pack))
    }
}
