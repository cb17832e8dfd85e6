//! What `rustic_core` sees of a target. It verifies what is read, completes listings, and checks
//! that earlier writes have arrived before anything is published or deleted.

use crate::error::{Error, Result};
use crate::layout::{hash, object_path};
use crate::lock::Lease;
use crate::target::Target;
use bytes::Bytes;
use object_store::PutPayload;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The ids of all backups, one per line. Reading it needs no listing. It is only a hint, so it may
/// lose or mix concurrent updates, and an append-only target may keep an old one.
const CATALOG: &str = "holdfast/snapshots";

/// Sizes in bytes.
pub type Listing = BTreeMap<Id, u32>;

#[derive(Default)]
struct Shared {
    /// The first error. `rustic_core` replaces some errors with its own, and only logs others.
    failure: Option<Error>,
    /// Objects that must exist with these sizes before anything depends on them.
    unconfirmed: Vec<(String, u64)>,
}

/// The access of one operation. Clones share their errors and writes.
#[derive(Clone)]
pub struct Backend {
    pub target: Target,
    lease: Option<Lease>,
    /// Replaces the target's listings.
    listed: Vec<(FileType, Listing)>,
    /// Objects that are read from here instead of from the target.
    in_memory: Vec<(FileType, Id, Bytes)>,
    discards_snapshots: bool,
    shared: Arc<Mutex<Shared>>,
}

impl Backend {
    pub fn new(target: &Target, lease: Option<Lease>) -> Self {
        Self {
            target: target.clone(),
            lease,
            listed: Vec::new(),
            in_memory: Vec::new(),
            discards_snapshots: false,
            shared: Arc::default(),
        }
    }

    /// A clone that lists exactly these objects of a kind.
    pub fn showing(&self, kind: FileType, listing: Listing) -> Self {
        Self { listed: [&[(kind, listing)], &self.listed[..]].concat(), ..self.clone() }
    }

    /// A clone that has this object, whatever the target has under its id.
    pub fn with_object(&self, kind: FileType, id: Id, content: Bytes) -> Self {
        let mut clone = self.clone();
        clone.in_memory.push((kind, id, content));
        clone
    }

    /// A clone for `archive`, which would save a snapshot even if files are missing from it.
    pub fn discarding_snapshots(&self) -> Self {
        Self { discards_snapshots: true, ..self.clone() }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An outage stays, because it also explains the errors of concurrent reads.
    pub fn take_failure(&self) -> Result<()> {
        match &mut self.shared().failure {
            Some(Error::Target { location, error }) => {
                Err(Error::Target { location: location.clone(), error: Arc::clone(error) })
            }
            failure => failure.take().map_or(Ok(()), Err),
        }
    }

    /// Converts a result of `rustic_core`, preferring the error that caused it.
    pub fn explain<T>(&self, result: RusticResult<T>) -> Result<T> {
        self.take_failure()?;
        result.map_err(Error::Format)
    }

    fn report<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| {
            let reported = RusticError::new(ErrorKind::Backend, error.to_string());
            self.shared().failure.get_or_insert(error);
            reported
        })
    }

    pub fn listing(&self, kind: FileType) -> Result<Listing> {
        if let Some((_, listing)) = self.listed.iter().find(|(of, _)| *of == kind) {
            return Ok(listing.clone());
        }
        let (listed, expected) = match kind {
            FileType::Config => (Vec::new(), [Id::default()].into()),
            FileType::Snapshot => (self.target.list(kind.dirname())?, self.catalog()?),
            _ => (self.target.list(kind.dirname())?, BTreeSet::new()),
        };
        let mut listing = Listing::new();
        for object in &listed {
            if let Some(name) = object.location.filename()
                && let Ok(id) = name.parse()
            {
                listing.insert(id, object.size as u32);
            }
        }
        self.complete(kind, &mut listing, expected)?;
        for (_, id, content) in self.in_memory.iter().filter(|(of, ..)| *of == kind) {
            listing.insert(*id, content.len() as u32);
        }
        Ok(listing)
    }

    /// Asks by name for the `expected` objects that `listing` lacks.
    pub fn complete(
        &self,
        kind: FileType,
        listing: &mut Listing,
        expected: impl IntoIterator<Item = Id>,
    ) -> Result<()> {
        for id in expected {
            if !listing.contains_key(&id)
                && let Some(size) = self.target.size(&object_path(kind, &id))?
            {
                listing.insert(id, size as u32);
            }
        }
        Ok(())
    }

    pub fn catalog(&self) -> Result<BTreeSet<Id>> {
        let bytes = self.target.get(CATALOG)?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect())
    }

    /// Rewrites the catalog with the `added` backups and all listed ones, and without the `deleted`.
    pub fn update_catalog(&self, added: &[Id], deleted: &[Id]) -> Result<()> {
        let mut ids = BTreeSet::from_iter(self.listing(FileType::Snapshot)?.into_keys());
        ids.extend(self.catalog()?.iter().chain(added));
        let lines =
            ids.iter().filter(|id| !deleted.contains(id)).map(|id| id.to_hex().to_string() + "\n");
        self.target.check_mounted()?;
        self.target.put_hint(CATALOG, String::from_iter(lines))
    }

    /// Reads a whole object. It counts as damaged only after a second wrong answer.
    pub fn verified(&self, kind: FileType, id: &Id) -> Result<Bytes> {
        let path = object_path(kind, id);
        for _ in 0..2 {
            let read = match kind {
                FileType::Pack => self.target.if_readable(|| self.target.get(&path))?,
                _ => self.target.get(&path)?,
            };
            // Every object but the config is named after its hash.
            if let Some(bytes) = read
                && (kind == FileType::Config || hash(&bytes) == *id)
            {
                return Ok(bytes);
            }
        }
        Err(self.damaged_or_unmounted(path))
    }

    /// The error for a wrong or missing object. An unmounted share is an outage, and not damage.
    fn damaged_or_unmounted(&self, path: String) -> Error {
        match self.target.check_mounted() {
            Ok(()) => Error::Damaged(path),
            Err(outage) => outage,
        }
    }

    /// Reads a whole object. A missing one is not intact.
    pub fn is_intact(&self, kind: FileType, id: &Id) -> Result<bool> {
        match self.verified(kind, id) {
            Err(error) if error.is_damage() => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Lets no snapshot be saved if one of these objects is gone by then.
    pub fn depend_on(&self, kind: FileType, listing: &Listing) {
        self.shared()
            .unconfirmed
            .extend(listing.iter().map(|(id, size)| (object_path(kind, id), u64::from(*size))));
    }

    /// The mutex makes concurrent deletions wait for the result.
    fn confirm(&self) -> Result<()> {
        let mut shared = self.shared();
        while let Some((path, size)) = shared.unconfirmed.last() {
            if self.target.size(path)? != Some(*size) {
                return Err(self.damaged_or_unmounted(path.clone()));
            }
            shared.unconfirmed.pop();
        }
        Ok(())
    }

    fn check_lease(&self) -> Result<()> {
        self.lease.as_ref().map_or(Ok(()), Lease::check)
    }

    fn write(&self, kind: FileType, id: &Id, content: BytesList) -> Result<()> {
        match kind {
            FileType::Snapshot if self.discards_snapshots => return Ok(()),
            FileType::Snapshot | FileType::Index | FileType::Config => self.confirm()?,
            FileType::Pack | FileType::Key => {}
        }
        if !matches!(kind, FileType::Config | FileType::Key) {
            self.target.check_mounted()?;
        }
        self.check_lease()?;
        let path = object_path(kind, id);
        let size = content.size() as u64;
        self.target.put(&path, PutPayload::from_iter(content.into_vec()))?;
        self.shared().unconfirmed.push((path, size));
        if kind == FileType::Snapshot {
            self.confirm()?;
            self.update_catalog(&[*id], &[])?;
        }
        Ok(())
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.target.location().to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.report(self.listing(kind).map(Vec::from_iter))
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        match self.in_memory.iter().find(|(of, own, _)| *of == kind && own == id) {
            Some((.., content)) => Ok(content.clone()),
            None => self.report(self.verified(kind, id)),
        }
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let path = object_path(kind, id);
        let offset = u64::from(offset);
        let read = || self.target.get_range(&path, offset..offset + u64::from(length));
        self.report(match self.target.if_readable(read).transpose() {
            Some(read) => read,
            None => Err(self.damaged_or_unmounted(path)),
        })
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        object_path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        self.report(self.write(kind, id, content))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        let remove = || {
            self.confirm()?;
            self.check_lease()?;
            self.target.delete(&object_path(kind, id))?;
            // Deleting from an unmounted share succeeds, too.
            self.target.check_mounted()
        };
        self.report(remove())
    }
}
