//! Creates backups. Unchanged segments are taken over from the previous backup without being read.

use crate::archive::{Counts, archive};
use crate::backend::{Backend, Listing};
use crate::backup::Backup;
use crate::damage::{self, Packs};
use crate::error::{Error, Result};
use crate::files::Files;
use crate::layout::SEGMENTS;
use crate::lock::Mode;
use crate::plan::Plan;
use crate::repository::{Progress, Repository};
use crate::resume::{self, Partial};
use crate::source::Source;
use manifest::{FORMAT, Manifest};
use rustic_core::repofile::SnapshotFile;
use rustic_core::{FileType, Id};
use std::collections::BTreeMap;
use types::REGION;

/// A new backup, and what it took.
#[derive(Debug)]
pub struct Created {
    pub backup: Backup,
    pub read_bytes: u64,
    /// After deduplication and compression.
    pub uploaded_bytes: u64,
    /// Segments that were reported as unchanged, but differ. They are right in this backup, but may not be
    /// in earlier ones.
    pub missed_segments: u64,
}

/// The backup of a group.
struct Run<'a> {
    repository: &'a Repository,
    backend: &'a Backend,
    existing: &'a [Backup],
    /// The snapshots that have no backup yet.
    members: Vec<(&'a dyn Source, Manifest)>,
    full: bool,
    progress: Progress<'a>,
    damaged: Packs,
    /// The packs that this run has read.
    intact: Packs,
}

/// The members of a run, whose data are stored.
struct Stored {
    snapshots: Vec<SnapshotFile>,
    /// By the id of the cluster's snapshot.
    counts: BTreeMap<String, Counts>,
    /// The index files that they rely on.
    indexes: Listing,
}

impl Repository {
    /// Backs up a group of snapshots. None is listed before the data of all are stored. A snapshot that
    /// has a backup gets no second one. With `full`, all data are read, both in the snapshots and in the
    /// target. No backup relies on a pack that is known to be damaged.
    ///
    /// # Errors
    /// Any [`Error`]. The next attempt continues where this one has stopped.
    pub fn back_up(
        &self,
        sources: &[&dyn Source],
        full: bool,
        progress: Progress<'_>,
    ) -> Result<Vec<Created>> {
        let (backend, _lock) = self.lock(Mode::Shared)?;
        let (existing, _) = self.backups(&backend)?;
        let manifests = manifests(sources, &existing)?;
        let mut members = Vec::from_iter(sources.iter().copied().zip(manifests.clone()));
        members.retain(|(_, manifest)| find(&existing, manifest).is_none());
        let run = Run {
            repository: self,
            backend: &backend,
            existing: &existing,
            members,
            full,
            progress,
            damaged: damage::known(&self.target)?,
            intact: Packs::new(),
        };
        let mut stored = run.store()?;

        // A prune that has overlooked the lock would have replaced some of them.
        backend.depend_on(FileType::Index, &stored.indexes);
        let rustic = self.rustic(&backend)?;
        for snapshot in stored.snapshots {
            backend.explain(rustic.save_snapshots(vec![snapshot]))?;
        }
        if let Err(error) = resume::finish(&self.target, &manifests) {
            tracing::info!(%error, "the journal is left for the next prune");
        }

        let mut new = backend.listing(FileType::Snapshot)?;
        for backup in &existing {
            new.remove(&backup.snapshot);
        }
        let (new, _) = self.backups(&backend.showing(FileType::Snapshot, new))?;
        let mut created = Vec::new();
        for manifest in &manifests {
            let backup = find(&new, manifest).or_else(|| find(&existing, manifest));
            let counts = stored.counts.remove(&manifest.snapshot_id).unwrap_or_default();
            created.push(Created {
                backup: backup.cloned().ok_or_else(|| Error::Damaged("the new backup".into()))?,
                read_bytes: counts.read * REGION,
                uploaded_bytes: counts.uploaded_bytes,
                missed_segments: counts.missed,
            });
        }
        Ok(created)
    }
}

/// The backup of the same snapshot.
fn find<'a>(backups: &'a [Backup], manifest: &Manifest) -> Option<&'a Backup> {
    backups.iter().find(|backup| backup.manifest.snapshot_id == manifest.snapshot_id)
}

/// The manifests of a group, with its place among the `existing` backups.
fn manifests(sources: &[&dyn Source], existing: &[Backup]) -> Result<Vec<Manifest>> {
    let mut manifests = Vec::from_iter(sources.iter().map(|source| source.manifest()));
    let names = Vec::from_iter(manifests.iter().map(|manifest| manifest.name().to_owned()));
    let mut overtakers = Vec::new();
    for (source, manifest) in sources.iter().zip(&manifests) {
        for Backup { manifest: other, .. } in existing {
            // The numbers of two snapshots can be compared only while both exist.
            if other.volume_id == manifest.volume_id
                && other.snapshot_sequence > manifest.snapshot_sequence
                && source.changed(&other.snapshot_id)?.is_some()
            {
                overtakers.push(other.sequence);
            }
        }
    }
    for manifest in &mut manifests {
        manifest.format = FORMAT;
        manifest.taken_with.clone_from(&names);
        crate::order::place(manifest, existing, overtakers.iter().copied().min());
    }
    Ok(manifests)
}

impl Run<'_> {
    /// Stores the data of all members. That is repeated for as long as it finds further damaged packs.
    fn store(mut self) -> Result<Stored> {
        loop {
            let inventory = self.repository.adopt_packs(self.backend)?;
            self.damaged.extend(inventory.broken());
            drop(inventory);
            let known = self.damaged.len();
            let stored = match self.attempt() {
                Err(error) if !error.is_damage() && !matches!(error, Error::Incomplete { .. }) => {
                    return Err(error);
                }
                stored => stored,
            };
            // Another process may have found some meanwhile.
            self.damaged.extend(damage::known(&self.repository.target)?);
            if self.damaged.len() == known {
                return stored;
            }
            tracing::warn!("the target has damaged data, which are now stored again");
        }
    }

    fn attempt(&mut self) -> Result<Stored> {
        let mut backend = self.backend.discarding_snapshots();
        let mut files = self.repository.salvaged_files(&backend, &self.damaged)?;
        let mut plans = Vec::new();
        for (source, manifest) in &self.members {
            let plan = Plan::new(&files, *source, manifest.clone(), self.existing, self.full)?;
            let partial = self.write_partial(&files, &plan)?;
            if let Some(partial) = &partial {
                backend = partial.shown_by(&backend);
            }
            plans.push((plan, partial));
        }
        if plans.iter().any(|(_, partial)| partial.is_some()) {
            drop(files);
            files = self.repository.files_without(&backend, &self.damaged)?;
        }

        let mut stored = Stored {
            snapshots: Vec::new(),
            counts: BTreeMap::new(),
            indexes: files.indexes.clone(),
        };
        for (plan, partial) in &plans {
            let archived = archive(&files, plan, partial.as_ref(), self.progress);
            self.damaged.extend(files.take_found_damaged());
            let (snapshot, counts) = archived?;
            if self.full {
                for pack in &counts.relied_on {
                    self.verify(pack)?;
                }
            }
            stored.snapshots.push(snapshot);
            stored.counts.insert(plan.manifest.snapshot_id.clone(), counts);
        }
        Ok(stored)
    }

    /// `None` unless the plan continues an interrupted backup.
    fn write_partial(&self, files: &Files, plan: &Plan<'_>) -> Result<Option<Partial>> {
        if plan.uploaded.is_empty() {
            return Ok(None);
        }
        let mut loaded_folder = None;
        let mut before = Vec::new();
        let version = |segment: u32, blob| {
            let folder = segment / SEGMENTS;
            if loaded_folder != Some(folder) {
                before = files.segment_files(plan.folder_before(folder))?;
                loaded_folder = Some(folder);
            }
            let index = before.binary_search_by_key(&segment, |file| file.segment).ok();
            Ok(plan.version(index.map(|index| &before[index]), blob))
        };
        self.repository.write_partial(self.backend, &plan.uploaded, version).map(Some)
    }

    fn verify(&mut self, pack: &Id) -> Result<()> {
        if self.intact.contains(pack) {
            return Ok(());
        }
        if self.backend.is_intact(FileType::Pack, pack)? {
            self.intact.insert(*pack);
            return Ok(());
        }
        self.damaged.insert(*pack);
        damage::record(&self.repository.target, pack)
    }
}
