//! Keeps the index in line with the packs, and deletes the packs that no backup needs.

use crate::backend::{Backend, Listing};
use crate::damage;
use crate::error::{Error, Result};
use crate::lock::{INIT_LOCKS, Mode};
use crate::pack_list::PackList;
use crate::repository::Repository;
use crate::target::TEST_OBJECTS;
use rustic_core::{FileType, Id, LimitOption, PruneOptions, RepairIndexOptions};

/// What pruning has done with the data that no backup needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pruned {
    Freed {
        bytes: u64,
    },
    /// They are deleted, but take their space until the bucket expires its old versions.
    KeptAsVersions {
        bytes: u64,
    },
    /// Nothing, because these credentials cannot delete.
    AppendOnly,
}

/// What the index says, beside what the target has.
#[derive(Default)]
pub(crate) struct Inventory {
    /// The readable index files.
    pub indexes: Listing,
    pub damaged_indexes: Vec<Id>,
    /// The packs that backups may use, with the sizes that they should have.
    pub indexed: Listing,
    pub present: Listing,
    pub unindexed: Listing,
}

impl Inventory {
    /// The indexed packs that are missing or have another size.
    pub fn broken(&self) -> impl Iterator<Item = &Id> {
        self.indexed.keys().filter(|id| self.present.get(id) != self.indexed.get(id))
    }
}

impl Repository {
    pub(crate) fn inventory(&self, backend: &Backend) -> Result<Inventory> {
        let rustic = self.rustic(backend)?;
        let present = backend.listing(FileType::Pack)?;
        let mut found = Inventory { unindexed: present.clone(), present, ..Inventory::default() };
        for (id, size) in backend.listing(FileType::Index)? {
            let index: PackList = match backend.explain(rustic.get_file(&id.into())) {
                Err(error) if error.is_damage() => {
                    found.damaged_indexes.push(id);
                    continue;
                }
                read => read?,
            };
            found.indexes.insert(id, size);
            found.indexed.extend(index.packs.iter().map(|pack| (pack.id, pack.bytes())));
            for pack in index.packs.iter().chain(&index.packs_to_delete) {
                found.unindexed.remove(&pack.id);
            }
        }
        backend.complete(FileType::Pack, &mut found.present, found.indexed.keys().copied())?;
        self.target.check_mounted()?;
        Ok(found)
    }

    /// Indexes the intact packs of interrupted backups, so that their data are not uploaded again.
    /// Records the packs that are gone as damaged, and returns the inventory from before.
    pub(crate) fn adopt_packs(&self, backend: &Backend) -> Result<Inventory> {
        let inventory = self.inventory(backend)?;
        for id in inventory.broken() {
            damage::record(&self.target, id)?;
        }
        let mut intact = Listing::new();
        for (id, size) in &inventory.unindexed {
            if backend.is_intact(FileType::Pack, id)? {
                intact.insert(*id, *size);
            }
        }
        self.add_to_index(backend, intact)?;
        Ok(inventory)
    }

    pub(crate) fn add_to_index(&self, backend: &Backend, packs: Listing) -> Result<()> {
        if packs.is_empty() {
            return Ok(());
        }
        // Without any index to see, it can only add.
        self.reindex(&backend.showing(FileType::Index, Listing::new()), packs)
    }

    /// Makes the index that `backend` lists describe exactly `packs`.
    pub(crate) fn reindex(&self, backend: &Backend, packs: Listing) -> Result<()> {
        let rustic = self.rustic(&backend.showing(FileType::Pack, packs))?;
        backend.explain(rustic.repair_index(&RepairIndexOptions::default(), false))
    }

    /// Deletes the data of deleted and interrupted backups. About 5 % of the repository may remain unused.
    ///
    /// # Errors
    /// [`Error::Locked`] if backups or restores keep running. Damage stops it before it deletes.
    pub fn prune(&self) -> Result<Pruned> {
        if self.target.is_append_only()? {
            return Ok(Pruned::AppendOnly);
        }
        let (backend, _lock) = self.lock(Mode::Exclusive)?;
        let stored = || {
            Ok::<u64, Error>(backend.listing(FileType::Pack)?.into_values().map(u64::from).sum())
        };
        self.target.delete_partial_files()?;
        self.target.delete_old(TEST_OBJECTS)?;
        self.target.delete_old(INIT_LOCKS)?;
        // `rustic_core` overlooks unindexed packs unless it has to rewrite the index anyway.
        self.discard_damaged(&backend)?;
        self.refuse_damaged_backups(&backend)?;
        backend.update_catalog(&[], &[])?;
        let rustic = self.rustic(&self.sparing_interrupted(&backend)?)?;
        let before = stored()?;
        crate::abandoned_threads::hide_their_panics();
        // Repacking needs free space, so the packs that are wholly unused go first.
        for max_repack in [LimitOption::Percentage(0), LimitOption::Unlimited] {
            // One pass marks packs. The next lists the backups again, and deletes what is still unused.
            for max_repack in [max_repack, LimitOption::Percentage(0)] {
                let options =
                    PruneOptions::default().keep_delete(jiff::Span::new()).max_repack(max_repack);
                let plan = backend.explain(rustic.prune_plan(&options))?;
                let marks =
                    plan.stats.packs.unused + plan.stats.packs.repack + plan.stats.packs_unref;
                backend.explain(rustic.prune(&options, plan))?;
                if marks == 0 {
                    break;
                }
            }
        }
        // Pruning would have failed if a backup still lacked anything.
        for pack in damage::known(&self.target)? {
            damage::forget(&self.target, &pack)?;
        }
        self.prune_records(stored()? > 0)?;
        let bytes = before.saturating_sub(stored()?);
        if self.target.is_versioned() {
            return Ok(Pruned::KeptAsVersions { bytes });
        }
        Ok(Pruned::Freed { bytes })
    }
}
