//! Opens or creates a repository, and reads its backups and their files.

use crate::backend::Backend;
use crate::error::{Error, Result};
use crate::layout::{DATA, MANIFEST, hash, object_path};
use crate::lock::{INIT_LOCKS, Lock, Locks, Mode};
use crate::manifest::{Backup, Manifest};
use crate::target::{Target, name_wrong_setting};
use bytes::Bytes;
use core::time::Duration;
use rustic_core::repofile::{BlobType, Chunker, KeyFile, MasterKey, Node, SnapshotFile, Tree};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus,
    RepositoryBackends, RepositoryOptions, TreeId,
};
use std::collections::BTreeMap;
use std::sync::Arc;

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
        if !backend.catalog()?.is_empty() || !backend.listing(FileType::Pack)?.is_empty() {
            return Err(Error::invalid(
                "target",
                "it has the data of a repository, but not its file `config`; put that back, or use another location",
            ));
        }
        let credentials = match leftover_key(&backend, password)? {
            Some(key) => Credentials::Masterkey(key),
            None => Credentials::password(password),
        };
        let mut config = ConfigOptions::default();
        (config.set_chunker, config.set_chunk_size) =
            (Some(Chunker::FixedSize), "1MiB".parse().ok());
        (config.set_datapack_size, config.set_datapack_growfactor) =
            (PACK_SIZE.parse().ok(), Some(0));
        config.set_compression = Some(ZSTD_LEVEL);
        let created = unopened(&backend)?.init(&credentials, &KeyOptions::default(), &config);
        Ok(Self { target: target.clone(), key: backend.explain(created)?.key() })
    }

    /// All backups, oldest first. Damaged ones are logged and left out.
    ///
    /// # Errors
    /// [`Error::Target`].
    pub fn list(&self) -> Result<Vec<Backup>> {
        let (backups, damaged) = self.backups(&Backend::new(&self.target, None))?;
        for id in damaged {
            tracing::warn!("{}", Error::Damaged(format!("backup {id}")));
        }
        Ok(backups)
    }

    /// The readable backups, and the ids of the others.
    pub(crate) fn backups(&self, backend: &Backend) -> Result<(Vec<Backup>, Vec<Id>)> {
        let (rustic, mut files) = (self.rustic(backend)?, None);
        let mut read = |id: Id| {
            let snapshot: SnapshotFile = backend.explain(rustic.get_file(&id.into()))?;
            if !snapshot.tags.contains(TAG) {
                return Ok(None);
            }
            // restic drops the description when it copies or tags a snapshot.
            let manifest = match (
                snapshot.description.and_then(|it| serde_json::from_str(&it).ok()),
                &mut files,
            ) {
                (Some(manifest), _) => manifest,
                (None, Some(files)) => Files::manifest(files, snapshot.tree)?,
                (None, files) => files.insert(self.files(backend)?).manifest(snapshot.tree)?,
            };
            Ok::<_, Error>(Some(Backup { manifest, snapshot: id, tree: snapshot.tree }))
        };
        let (mut backups, mut damaged) = (Vec::new(), Vec::new());
        for id in backend.listing(FileType::Snapshot)?.into_keys() {
            match read(id) {
                Err(error) if error.is_damage() => damaged.push(id),
                read => backups.extend(read?),
            }
        }
        backups.sort_by_key(|it| it.manifest.unix_ms);
        Ok((backups, damaged))
    }

    /// Their data stay until [`Self::prune`], so a restore that is running is not disturbed.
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
        let (backend, ids) = (
            Backend::new(&self.target, None),
            Vec::from_iter(backups.iter().map(|it| it.snapshot)),
        );
        // First, so that `check` does not miss them after a kill. On a full target it works only later.
        let _ = backend.update_catalog(&[], &ids);
        ids.iter().try_for_each(|id| self.target.delete(&object_path(FileType::Snapshot, id)))?;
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
        Ok(Files {
            rustic: backend.explain(self.rustic(backend)?.to_indexed())?,
            backend: backend.clone(),
        })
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

/// The contents of backups. Everything that it returns has the hash under which it was stored.
pub(crate) struct Files {
    pub rustic: rustic_core::Repository<IndexedFullStatus>,
    pub backend: Backend,
}

impl Files {
    fn blob(&self, kind: BlobType, id: &Id) -> Result<Bytes> {
        match self.backend.explain(self.rustic.cat_blob(kind, &id.to_hex())) {
            Ok(bytes) if hash(&bytes) == *id => Ok(bytes),
            Ok(_) | Err(Error::Format(_)) => Err(Error::Damaged(format!("blob {id}"))),
            Err(error) => Err(error),
        }
    }

    pub fn nodes(&self, tree: TreeId) -> Result<Vec<Node>> {
        let parsed = serde_json::from_slice::<Tree>(&self.blob(BlobType::Tree, &tree)?);
        parsed.map(|it| it.nodes).map_err(|_| Error::Damaged(format!("tree {tree}")))
    }

    pub fn read(&self, file: &Node) -> Result<Bytes> {
        let blobs = file.content.iter().flatten().map(|id| self.blob(BlobType::Data, id));
        Ok(match &blobs.collect::<Result<Vec<_>>>()?[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        })
    }

    fn manifest(&self, root: TreeId) -> Result<Manifest> {
        let file = self.nodes(root)?.into_iter().find(|it| it.name == MANIFEST);
        let bytes = file.map(|it| self.read(&it)).transpose()?.unwrap_or_default();
        serde_json::from_slice(&bytes).map_err(|_| Error::Damaged(MANIFEST.into()))
    }

    /// The folders of a backup's segments, by number.
    pub fn folders(&self, backup: &Backup) -> Result<BTreeMap<u32, Node>> {
        self.children(self.nodes(backup.tree)?.iter().find(|it| it.name == DATA))
    }

    /// The contents of a folder, by number.
    pub fn children(&self, folder: Option<&Node>) -> Result<BTreeMap<u32, Node>> {
        let nodes = folder.and_then(|it| it.subtree).map(|tree| self.nodes(tree)).transpose()?;
        let numbered = |node: Node| {
            Ok((node.name.parse().map_err(|_| Error::Damaged(node.name.clone()))?, node))
        };
        nodes.into_iter().flatten().map(numbered).collect()
    }
}
