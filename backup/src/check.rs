//! Finds damaged and missing objects, and the backups that need them.

use crate::backend::Backend;
use crate::backup::Backup;
use crate::damage::{self, Packs};
use crate::error::Result;
use crate::files::Files;
use crate::layout::object_path;
use crate::lock::Mode;
use crate::packs::Inventory;
use crate::repository::{Progress, Repository};
use client::backup::now_unix_ms;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id, TreeId};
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
    /// Also copies the intact chunks of damaged packs, moves damaged objects to `holdfast/quarantine`, and
    /// corrects the index.
    Repair,
}

/// An object that is damaged or missing.
#[derive(Debug)]
pub struct Problem {
    /// Its path in the target.
    pub object: String,
    /// The backups that lack data because of it.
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
                let (backend, lock) = self.lock(Mode::Exclusive)?;
                (backend, Some(lock))
            }
            _ => self.lock_for_reading()?,
        };
        // In this order, a backup that finishes meanwhile is not mistaken for damage.
        let catalog = backend.catalog()?;
        let (backups, unreadable) = self.backups(&backend)?;
        let inventory = self.inventory(&backend)?;

        let listed = backend.listing(FileType::Snapshot)?;
        // A backup is missing only if the catalog has it both before and after the listing.
        let catalog_after = backend.catalog()?;
        let mut snapshots = Vec::from_iter(catalog.intersection(&catalog_after).copied());
        snapshots.retain(|id| !listed.contains_key(id));
        for id in &unreadable {
            if !backend.is_intact(FileType::Snapshot, id)? {
                snapshots.push(*id);
            }
        }
        let known = damage::known(&self.target)?;
        let found = self.find_damaged_packs(&backend, &inventory, &known, depth, progress)?;

        // A pack that was known is a problem only while a backup needs it: it may be impossible to delete.
        let mut problems = BTreeMap::<String, Vec<Backup>>::new();
        for id in &found {
            problems.entry(object_path(FileType::Pack, id)).or_default();
        }
        for id in snapshots.iter().chain(&unreadable) {
            problems.entry(object_path(FileType::Snapshot, id)).or_default();
        }
        for id in &inventory.damaged_indexes {
            problems.entry(object_path(FileType::Index, id)).or_default();
        }
        let indexes = backend.showing(FileType::Index, inventory.indexes);
        let files = self.files_without(&indexes, &(&known | &found))?;
        let mut walk = Walk::new(&files);
        for backup in backups {
            for object in walk.tree(backup.tree)? {
                problems.entry(object).or_default().push(backup.clone());
            }
        }
        drop(files);

        if depth == Depth::Repair {
            self.discard_damaged(&backend)?;
            // A backup without a readable manifest could not even be deleted.
            let (_, nameless) = self.backups(&backend)?;
            snapshots.extend(nameless);
            for id in &snapshots {
                self.target.quarantine(&object_path(FileType::Snapshot, id))?;
            }
            backend.update_catalog(&[], &snapshots)?;
        }
        Ok(problems.into_iter().map(|(object, backups)| Problem { object, backups }).collect())
    }

    /// The damaged packs that are not `known` yet. They are recorded, if the target can be written.
    fn find_damaged_packs(
        &self,
        backend: &Backend,
        inventory: &Inventory,
        known: &Packs,
        depth: Depth,
        progress: Progress<'_>,
    ) -> Result<Packs> {
        let began_unix_ms = now_unix_ms();
        let mut found = Packs::from_iter(inventory.broken().copied());
        if depth != Depth::Quick {
            let total = inventory.indexed.values().copied().map(u64::from).sum();
            let mut done = 0;
            for (id, size) in &inventory.indexed {
                if !backend.is_intact(FileType::Pack, id)? {
                    found.insert(*id);
                }
                done += u64::from(*size);
                progress(done, total);
            }
        }
        found.retain(|id| !known.contains(id));
        let record = || {
            for id in &found {
                damage::record(&self.target, id)?;
            }
            if depth == Depth::Quick || inventory.indexed.is_empty() {
                return Ok(());
            }
            self.record_full_lap(began_unix_ms)
        };
        match record() {
            Err(error) if depth == Depth::Repair => return Err(error),
            Err(error) => tracing::info!(%error, "the result of the check could not be recorded"),
            Ok(()) => {}
        }
        Ok(found)
    }
}

impl Files {
    /// Sets [`Backup::damaged`] by what is known. Of the data, it reads only those in damaged packs.
    pub(crate) fn mark_damaged(&self, backups: &mut [Backup]) -> Result<()> {
        let mut walk = Walk::new(self);
        for backup in backups {
            backup.damaged = !walk.tree(backup.tree)?.is_empty();
        }
        Ok(())
    }
}

struct Walk<'a> {
    files: &'a Files,
    visited: BTreeMap<TreeId, BTreeSet<String>>,
    /// For the blobs that are only in damaged packs, whether they are intact.
    tested: BTreeMap<Id, bool>,
}

impl<'a> Walk<'a> {
    fn new(files: &'a Files) -> Self {
        Self { files, visited: BTreeMap::new(), tested: BTreeMap::new() }
    }

    /// The objects from which a tree needs something that cannot be read.
    fn tree(&mut self, id: TreeId) -> Result<BTreeSet<String>> {
        if let Some(known) = self.visited.get(&id) {
            return Ok(known.clone());
        }
        let mut objects = BTreeSet::new();
        let nodes = match self.files.nodes(id) {
            Err(error) if error.is_damage() => {
                objects.insert(self.culprit(BlobType::Tree, &id));
                Vec::new()
            }
            read => read?,
        };
        for node in nodes {
            for blob in node.content.iter().flatten() {
                if !self.is_readable(blob)? {
                    objects.insert(self.culprit(BlobType::Data, blob));
                }
            }
            if let Some(subtree) = node.subtree {
                objects.extend(self.tree(subtree)?);
            }
        }
        self.visited.insert(id, objects.clone());
        Ok(objects)
    }

    fn is_readable(&mut self, blob: &Id) -> Result<bool> {
        if self.files.pack_of(BlobType::Data, blob).is_some() {
            return Ok(true);
        }
        if let Some(is_intact) = self.tested.get(blob) {
            return Ok(*is_intact);
        }
        let mut is_intact = false;
        for copy in self.files.stranded.get(blob).into_iter().flatten() {
            is_intact |= self.files.recover(copy)?.is_some();
        }
        self.tested.insert(*blob, is_intact);
        Ok(is_intact)
    }

    /// The object that should have a blob.
    fn culprit(&self, kind: BlobType, blob: &Id) -> String {
        let stranded = self.files.stranded.get(blob).and_then(|copies| copies.first());
        match self.files.pack_of(kind, blob).or(stranded.map(|copy| copy.pack)) {
            Some(pack) => object_path(FileType::Pack, &pack),
            None => UNINDEXED.into(),
        }
    }
}
