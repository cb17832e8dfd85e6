//! A bucket or a directory, as a store of whole objects.

mod directory;
mod refusal;
mod s3;

pub(crate) use refusal::{is_refusal, name_wrong_setting};

use crate::error::{Error, Result};
use bytes::Bytes;
use core::ops::Range;
use core::time::Duration;
use futures::TryStreamExt as _;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;
use std::{fs, io};
use tokio::runtime::{Builder, Runtime};

/// Requests may outlive an operation that has failed, and would panic in a runtime that shuts down.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("threads can be started")
});

/// Enough for a pack at 0.3 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The folder of the objects with which a target is tested.
pub(crate) const TEST_OBJECTS: &str = "holdfast/probe";

/// Where a repository is stored. It is cheap to clone.
#[derive(Clone)]
pub struct Target {
    location: String,
    directory: Option<PathBuf>,
    store: Arc<dyn ObjectStore>,
    /// Whether a write has been answered with a version id.
    is_versioned: Arc<AtomicBool>,
}

impl Target {
    /// Parses `location` without contacting it. For S3, `settings` has the usual `AWS_` variables, and
    /// optionally `CA_CERTIFICATE`, a further CA to trust (PEM).
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn new(location: &str, settings: &BTreeMap<String, String>) -> Result<Self> {
        let has_scheme = location.split('/').next().is_some_and(|first| first.contains(':'));
        if has_scheme {
            let url = location.strip_prefix("s3:").unwrap_or(location).trim_end_matches('/');
            let address = s3::Address::parse(url, settings).ok_or_else(|| malformed(location))?;
            let store = s3::store(address, settings, REQUEST_TIMEOUT)?;
            return Ok(Self::of(format!("s3:{url}"), store));
        }
        let path = std::path::absolute(location).map_err(|_| malformed(location))?;
        let path = directory::resolve(&path)?;
        let target = Self::of(path.display().to_string(), directory::store(&path)?);
        Ok(Self { directory: Some(path), ..target })
    }

    pub(crate) fn of(location: String, store: impl ObjectStore) -> Self {
        Self { location, directory: None, store: Arc::new(store), is_versioned: Arc::default() }
    }

    /// The location in its canonical form.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Whether deleted objects stay as old versions, and so keep their space. It is known after a write.
    pub(crate) fn is_versioned(&self) -> bool {
        self.is_versioned.load(Ordering::Relaxed)
    }

    fn failed(&self, error: object_store::Error) -> Error {
        Error::Target { location: self.location.clone(), error: Arc::new(error) }
    }

    fn find<T>(&self, request: impl Future<Output = object_store::Result<T>>) -> Result<Option<T>> {
        match RUNTIME.block_on(request) {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some).map_err(|error| self.failed(error)),
        }
    }

    pub(crate) fn get(&self, path: &str) -> Result<Option<Bytes>> {
        self.find(async { self.store.get(&path.into()).await?.bytes().await })
    }

    /// `None` also if the object is too short.
    pub(crate) fn get_range(&self, path: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        match self.find(self.store.get_range(&path.into(), range.clone())) {
            Err(_) if self.size(path)? < Some(range.end) => Ok(None),
            found => Ok(found?.filter(|bytes| bytes.len() as u64 == range.end - range.start)),
        }
    }

    /// Runs `read`, and returns `None` for an object that cannot be read although the target works: it has
    /// failed like a bad disk both before and after another object was read.
    pub(crate) fn if_readable<T>(&self, read: impl Fn() -> Result<Option<T>>) -> Result<Option<T>> {
        match read() {
            Err(error) if refusal::is_read_fault(&error) => self.get("config")?.ok_or(error)?,
            result => return result,
        };
        match read() {
            Err(error) if refusal::is_read_fault(&error) => {
                tracing::warn!(%error, "an object cannot be read");
                Ok(None)
            }
            result => result,
        }
    }

    /// Asks for the object by its name. No object of ours is empty, but some servers describe a
    /// folder as one.
    pub(crate) fn size(&self, path: &str) -> Result<Option<u64>> {
        let object = self.find(self.store.head(&path.into()))?;
        Ok(object.map(|object| object.size).filter(|size| *size > 0))
    }

    /// The result may be incomplete.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<ObjectMeta>> {
        RUNTIME
            .block_on(self.store.list(Some(&folder.into())).try_collect())
            .map_err(|error| self.failed(error))
    }

    /// Returns when the object is durable. An append-only target may refuse to replace an object, so
    /// nothing but a hint is written under a name that is in use: see [`Self::put_hint`].
    pub(crate) fn put(&self, path: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        let written = RUNTIME
            .block_on(self.store.put(&path.into(), bytes.into()))
            .map_err(|error| self.failed(error))?;
        // A bucket whose versioning is suspended answers "null".
        if written.version.is_some_and(|version| version != "null") {
            self.is_versioned.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes an object that may be out of date. If the target refuses to replace it, it stays as it is.
    pub(crate) fn put_hint(&self, path: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        match self.put(path, bytes) {
            Err(error) if is_refusal(&error) && self.size(path)?.is_some() => Ok(()),
            written => written,
        }
    }

    /// Fails with [`Error::AppendOnly`] if the target refuses. [`Self::is_append_only`] tells in advance.
    pub(crate) fn delete(&self, path: &str) -> Result<()> {
        match self.find(self.store.delete(&path.into())) {
            Err(error) if is_refusal(&error) => Err(Error::AppendOnly(self.location.clone())),
            deleted => deleted.map(drop),
        }
    }

    /// Deletes an object, and returns `true` if the target refuses.
    pub(crate) fn refuses_to_delete(&self, path: &str) -> Result<bool> {
        match self.delete(path) {
            Ok(()) => Ok(false),
            Err(Error::AppendOnly(_)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Writes an object under a new name, and returns its path.
    pub(crate) fn put_test_object(&self, content: &'static [u8]) -> Result<String> {
        let path = format!("{TEST_OBJECTS}/{}", rustic_core::Id::random().to_hex().as_str());
        self.put(&path, content)?;
        Ok(path)
    }

    /// Whether these credentials cannot delete. It writes an object to find out, because a retention rule
    /// protects only those that exist.
    pub(crate) fn is_append_only(&self) -> Result<bool> {
        // An object is written to a directory by renaming it, which needs the right to delete.
        if self.directory.is_some() {
            return Ok(false);
        }
        self.refuses_to_delete(&self.put_test_object(b"Can this object be deleted?\n")?)
    }

    /// Fails with [`Error::AppendOnly`] before an operation that has to delete changes anything.
    pub(crate) fn check_deletable(&self) -> Result<()> {
        if self.is_append_only()? {
            return Err(Error::AppendOnly(self.location.clone()));
        }
        Ok(())
    }

    /// Deletes the objects of a folder that are too old to belong to a request in progress.
    pub(crate) fn delete_old(&self, folder: &str) -> Result<()> {
        for object in self.list(folder)? {
            let age = SystemTime::from(object.last_modified).elapsed().unwrap_or_default();
            if age > REQUEST_TIMEOUT {
                self.delete(object.location.as_ref())?;
            }
        }
        Ok(())
    }

    /// Takes an object out of the repository, in a way that an administrator can undo. One that cannot be
    /// read stays, and is pruned like any pack that no index lists.
    pub(crate) fn quarantine(&self, path: &str) -> Result<()> {
        let Some(bytes) = self.if_readable(|| self.get(path))? else { return Ok(()) };
        self.put(&format!("holdfast/quarantine/{path}"), bytes)?;
        self.delete(path)
    }

    /// Keeps writes from going to the disk below a share that was unmounted.
    pub(crate) fn check_mounted(&self) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        if let Err(error) = fs::metadata(directory.join("config")) {
            let advice = format!("config: {error}; check that the directory is mounted");
            return Err(self.failed_locally(io::Error::new(error.kind(), advice)));
        }
        Ok(())
    }

    fn failed_locally(&self, error: io::Error) -> Error {
        self.failed(object_store::Error::Generic { store: "directory", source: error.into() })
    }

    /// Deletes the files that killed writers have left in a directory. The caller has the exclusive lock.
    pub(crate) fn delete_partial_files(&self) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        directory::delete_partial_files(directory, REQUEST_TIMEOUT)
            .map_err(|error| self.failed_locally(error))
    }
}

fn malformed(location: &str) -> Error {
    const ACCEPTED: &str = "a directory, s3:https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX]";
    Error::invalid("target", format!("{location:?} is not accepted; accepted: {ACCEPTED}"))
}
