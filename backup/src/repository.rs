//! Opens or creates a repository, and lists its backups.

use crate::backend::{Backend, Listing};
use crate::backup::Backup;
use crate::cipher::Cipher;
use crate::damage::{self, Packs};
use crate::error::{Error, Result};
use crate::files::{Files, Stranded};
use crate::layout::object_path;
use crate::lock::{INIT_LOCKS, Lock, Locks, Mode};
use crate::order;
use crate::target::{Target, name_wrong_setting};
use client::backup::now_unix_ms;
use core::time::Duration;
use rustic_core::repofile::{Chunker, IndexFile, KeyFile, MasterKey, SnapshotFile};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, RepositoryBackends,
    RepositoryOptions,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The tag of the restic snapshots that are backups. Others are left alone.
pub(crate) const TAG: &str = "holdfast";
/// Longer than it takes for the lock of a killed mover to become stale.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
/// Several packs are in memory at once, so they do not grow with the repository.
const PACK_SIZE: &str = "8MiB";
/// The default, 3, took a third of the mover's CPU time.
const ZSTD_LEVEL: i32 = 1;

/// Receives the bytes that are done, and the total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);

/// A restic repository whose password has been checked.
pub struct Repository {
    pub(crate) target: Target,
    pub(crate) key: MasterKey,
}

fn unopened(backend: &Backend) -> Result<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(Arc::new(backend.clone()), None);
    backend.explain(rustic_core::Repository::new(
        &RepositoryOptions::default().no_cache(true),
        &backends,
    ))
}

impl Repository {
    /// `None` if the target has no repository. Nothing is written.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a wrong password, bucket or credentials.
    pub fn open(target: &Target, password: &str) -> Result<Option<Self>> {
        // A listing comes first, because its errors say more than those of a HEAD request.
        let backend = Backend::new(target, None);
        backend.listing(FileType::Key).map_err(name_wrong_setting)?;
        if backend.listing(FileType::Config)?.is_empty() {
            return Ok(None);
        }
        match unopened(&backend)?.open(&Credentials::password(password)) {
            Err(error) if error.is_incorrect_password() => {
                target.check_mounted()?;
                Err(Error::invalid(
                    "key",
                    format!(
                        "it does not open the repository at {}; use the key of its first backup",
                        target.location()
                    ),
                ))
            }
            opened => {
                Ok(Some(Self { target: target.clone(), key: backend.explain(opened)?.key() }))
            }
        }
    }

    /// Creates a repository, or opens the one that another process has just created.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the target has parts of a repository.
    pub fn create(target: &Target, password: &str) -> Result<Self> {
        // There is no key yet, and this lock has no secret.
        let locks = Locks { target: target.clone(), folder: INIT_LOCKS, key: vec![0; 64] };
        let lock = locks.acquire(Mode::Exclusive, LOCK_TIMEOUT)?;
        if let Some(repository) = Self::open(target, password)? {
            return Ok(repository);
        }
        let backend = Backend::new(target, Some(lock.lease.clone()));
        Self::check_unused(target)?;
        let credentials = match leftover_key(&backend, password)? {
            Some(key) => Credentials::Masterkey(key),
            None => Credentials::password(password),
        };
        let mut config = ConfigOptions::default();
        config.set_chunker = Some(Chunker::FixedSize);
        config.set_chunk_size = "1MiB".parse().ok();
        config.set_datapack_size = PACK_SIZE.parse().ok();
        config.set_datapack_growfactor = Some(0);
        config.set_compression = Some(ZSTD_LEVEL);
        let created = unopened(&backend)?.init(&credentials, &KeyOptions::default(), &config);
        Ok(Self { target: target.clone(), key: backend.explain(created)?.key() })
    }

    /// Makes sure that a target without a repository has no remains of one either.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it has, and [`Error::Target`].
    pub fn check_unused(target: &Target) -> Result<()> {
        let backend = Backend::new(target, None);
        if !backend.catalog()?.is_empty() || !backend.listing(FileType::Pack)?.is_empty() {
            return Err(Error::invalid(
                "target",
                "it has the data of a repository, but not its file `config`; put that back, or use another location",
            ));
        }
        Ok(())
    }

    /// All backups, oldest first by their sequence. Those without a readable manifest are logged and left out.
    ///
    /// # Errors
    /// [`Error::Target`].
    pub fn list(&self) -> Result<Vec<Backup>> {
        let backend = Backend::new(&self.target, None);
        let (mut backups, unreadable) = self.backups(&backend)?;
        for id in unreadable {
            tracing::warn!("{}", Error::Damaged(format!("backup {id}")));
        }
        let mut stored = BTreeMap::new();
        for object in self.target.list(FileType::Snapshot.dirname())? {
            if let Some(id) = object.location.filename().and_then(|name| name.parse().ok()) {
                stored.insert(id, object.last_modified.timestamp_millis().max(0) as u64);
            }
        }
        order::mark_misdated(&mut backups, &stored, now_unix_ms());
        let damaged = damage::known(&self.target)?;
        if !damaged.is_empty() {
            self.files_without(&backend, &damaged)?.mark_damaged(&mut backups)?;
        }
        let verified_unix_ms = self.verified_unix_ms(now_unix_ms())?;
        for backup in backups.iter_mut().filter(|backup| !backup.damaged) {
            backup.verified_unix_ms = verified_unix_ms;
        }
        Ok(backups)
    }

    /// Makes sure that [`Self::list`] has left nothing out, before a volume is said to have no backup.
    ///
    /// # Errors
    /// [`Error::Damaged`] for a backup that is gone or cannot be read, and [`Error::Target`].
    pub fn check_listing(&self) -> Result<()> {
        let backend = Backend::new(&self.target, None);
        let (_, unreadable) = self.backups(&backend)?;
        let catalog = backend.catalog()?;
        let listed = backend.listing(FileType::Snapshot)?;
        let gone = catalog.iter().find(|id| !listed.contains_key(id));
        match unreadable.first().or(gone) {
            Some(id) => Err(Error::Damaged(format!("backup {id}"))),
            None => Ok(()),
        }
    }

    /// The readable backups, oldest first, and the ids of the others.
    pub(crate) fn backups(&self, backend: &Backend) -> Result<(Vec<Backup>, Vec<Id>)> {
        let rustic = self.rustic(backend)?;
        let mut files: Option<Files> = None;
        let mut read = |id: Id| {
            let snapshot: SnapshotFile = backend.explain(rustic.get_file(&id.into()))?;
            if !snapshot.tags.contains(TAG) {
                return Ok(None);
            }
            // restic drops the description when it copies or tags a snapshot.
            let described = snapshot.description.and_then(|text| serde_json::from_str(&text).ok());
            let manifest = match (described, &mut files) {
                (Some(manifest), _) => manifest,
                (None, Some(files)) => files.manifest(snapshot.tree)?,
                (None, files) => files.insert(self.files(backend)?).manifest(snapshot.tree)?,
            };
            let backup =
                Backup { manifest, snapshot: id, tree: snapshot.tree, ..Backup::default() };
            Ok::<_, Error>(Some(backup))
        };
        let mut backups = Vec::new();
        let mut unreadable = Vec::new();
        for id in backend.listing(FileType::Snapshot)?.into_keys() {
            match read(id) {
                Err(error) if error.is_damage() => unreadable.push(id),
                read => backups.extend(read?),
            }
        }
        order::arrange(&mut backups);
        Ok((backups, unreadable))
    }

    /// Deletes `backups`. Their data stay until [`Self::prune`], so a running restore is not disturbed.
    ///
    /// # Errors
    /// [`Error::Target`], or [`Error::AppendOnly`] unless `backups` is empty.
    pub fn delete(&self, backups: &[Backup]) -> Result<()> {
        if backups.is_empty() {
            return Ok(());
        }
        // A full target fails this test, but lets the backups be deleted.
        if let Err(error @ Error::AppendOnly(_)) = self.target.check_deletable() {
            return Err(error);
        }
        let backend = Backend::new(&self.target, None);
        let ids = Vec::from_iter(backups.iter().map(|backup| backup.snapshot));
        // First, so that `check` does not miss them after a kill. On a full target it works only later.
        let _ = backend.update_catalog(&[], &ids);
        for id in &ids {
            self.target.delete(&object_path(FileType::Snapshot, id))?;
        }
        backend.update_catalog(&[], &ids)
    }

    pub(crate) fn locks(&self) -> Locks {
        let key = [&self.key.encrypt[..], &self.key.mac.k, &self.key.mac.r].concat();
        Locks { target: self.target.clone(), folder: "locks", key }
    }

    pub(crate) fn lock(&self, mode: Mode) -> Result<(Backend, Lock)> {
        self.target.check_mounted()?;
        let lock = self.locks().acquire(mode, LOCK_TIMEOUT)?;
        Ok((Backend::new(&self.target, Some(lock.lease.clone())), lock))
    }

    /// A read-only or full target is read without a lock. A prune can then make the reader fail.
    pub(crate) fn lock_for_reading(&self) -> Result<(Backend, Option<Lock>)> {
        match self.lock(Mode::Shared) {
            Err(error @ Error::Target { .. }) => {
                tracing::info!(%error);
                tracing::warn!("the target cannot be written, so it is read without a lock");
                Ok((Backend::new(&self.target, None), None))
            }
            locked => locked.map(|(backend, lock)| (backend, Some(lock))),
        }
    }

    pub(crate) fn rustic(&self, backend: &Backend) -> Result<rustic_core::Repository<OpenStatus>> {
        let opened = unopened(backend)?.open(&Credentials::Masterkey(self.key.clone()));
        self.target.check_mounted().and(backend.explain(opened))
    }

    /// Loads the index, which takes about 50 bytes for each distinct segment in the repository.
    pub(crate) fn files(&self, backend: &Backend) -> Result<Files> {
        self.files_without(backend, &damage::known(&self.target)?)
    }

    /// Loads the readable index files, as if they did not list the `damaged` packs.
    pub(crate) fn files_without(&self, backend: &Backend, damaged: &Packs) -> Result<Files> {
        let load = |backend: &Backend, indexes: Listing, stranded| {
            let backend = backend.showing(FileType::Index, indexes.clone());
            let rustic = backend.explain(self.rustic(&backend)?.to_indexed())?;
            let cipher = Cipher::new(&self.key);
            Ok::<_, Error>(Files {
                rustic,
                backend,
                cipher,
                indexes,
                stranded,
                found_damaged: Mutex::default(),
            })
        };
        let listed = backend.listing(FileType::Index)?;
        if damaged.is_empty() {
            match load(backend, listed.clone(), BTreeMap::new()) {
                Err(error) if error.is_damage() => {}
                loaded => return loaded,
            }
        }

        let rustic = self.rustic(backend)?;
        let mut corrected = backend.clone();
        let mut readable = Listing::new();
        let mut stranded = BTreeMap::<Id, Vec<Stranded>>::new();
        for (id, size) in listed {
            let mut index: IndexFile = match backend.explain(rustic.get_file(&id.into())) {
                Err(error) if error.is_damage() => continue,
                read => read?,
            };
            readable.insert(id, size);
            let removed =
                Vec::from_iter(index.packs.extract_if(.., |pack| damaged.contains(&*pack.id)));
            if !removed.is_empty() {
                let text = serde_json::json!(index).to_string();
                let encrypted = Cipher::new(&self.key).encrypt(text.as_bytes());
                corrected = corrected.with_object(FileType::Index, id, encrypted.into());
            }
            for pack in removed {
                for blob in pack.blobs {
                    stranded.entry(*blob.id).or_default().push(Stranded { pack: *pack.id, blob });
                }
            }
        }
        load(&corrected, readable, stranded)
    }
}

/// The master key that an interrupted attempt to create the repository has stored under `password`. It is
/// used again: beside a new one, it might be tried first, and an append-only target cannot delete it.
fn leftover_key(backend: &Backend, password: &str) -> Result<Option<MasterKey>> {
    for id in backend.listing(FileType::Key)?.keys() {
        let file = serde_json::from_slice::<KeyFile>(&backend.verified(FileType::Key, id)?)
            .map_err(|_| Error::Damaged(object_path(FileType::Key, id)))?;
        if let Ok(key) = file.key_from_password(&password) {
            let mut master = MasterKey::new();
            (master.encrypt, master.mac.k, master.mac.r) = key.to_keys();
            return Ok(Some(master));
        }
    }
    Ok(None)
}
