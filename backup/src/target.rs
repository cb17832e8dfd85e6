//! A bucket or a directory, as a store of whole objects.

use crate::error::{Error, Result};
use bytes::Bytes;
use core::ops::Range;
use core::time::Duration;
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{
    Certificate, ClientOptions, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload,
};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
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
const ACCEPTED: &str = "a directory, s3:https://HOST/BUCKET[/PREFIX] or s3://BUCKET[/PREFIX]";
/// The first two are required.
const SETTINGS: [(&str, AmazonS3ConfigKey); 6] = [
    ("AWS_ACCESS_KEY_ID", AmazonS3ConfigKey::AccessKeyId),
    ("AWS_SECRET_ACCESS_KEY", AmazonS3ConfigKey::SecretAccessKey),
    ("AWS_SESSION_TOKEN", AmazonS3ConfigKey::Token),
    ("AWS_DEFAULT_REGION", AmazonS3ConfigKey::DefaultRegion),
    ("AWS_REGION", AmazonS3ConfigKey::Region),
    ("AWS_ENDPOINT_URL", AmazonS3ConfigKey::Endpoint),
];

/// Where a repository is stored. It is cheap to clone.
#[derive(Clone)]
pub struct Target {
    location: String,
    directory: Option<PathBuf>,
    store: Arc<dyn ObjectStore>,
}

impl Target {
    /// Parses `location` without contacting it. For S3, `settings` has the usual `AWS_` variables, and
    /// optionally `CA_CERTIFICATE`, a further CA to trust (PEM).
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn new(location: &str, settings: &BTreeMap<String, String>) -> Result<Self> {
        let refused = || {
            Error::invalid("target", format!("{location:?} is not accepted; accepted: {ACCEPTED}"))
        };
        if location.split('/').next().is_none_or(|first| !first.contains(':')) {
            return Self::directory(&std::path::absolute(location).map_err(|_| refused())?);
        }
        let url = location.strip_prefix("s3:").unwrap_or(location).trim_end_matches('/');
        let (endpoint, path) = match url.split_once("//").ok_or_else(refused)? {
            ("", path) => (None, path),
            (scheme @ ("http:" | "https:"), rest) => {
                let (host, path) = rest.split_once('/').ok_or_else(refused)?;
                (Some(format!("{scheme}//{host}")), path)
            }
            _ => return Err(refused()),
        };
        let endpoint = endpoint.or_else(|| settings.get("AWS_ENDPOINT_URL").cloned());
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:/[]".contains(c);
        let is_url = |text: &String| {
            text.chars().all(is_plain) && reqwest::Url::parse(text).is_ok_and(|it| it.has_host())
        };
        if bucket.is_empty() || !path.chars().all(is_plain) || !endpoint.iter().all(is_url) {
            return Err(refused());
        }
        let builder = endpoint.into_iter().fold(s3(settings)?, AmazonS3Builder::with_endpoint);
        let store = builder
            .with_bucket_name(bucket)
            .build()
            .map_err(|error| Error::invalid("target", error))?;
        Ok(Self::of(format!("s3:{url}"), PrefixStore::new(store, prefix)))
    }

    /// Only the last component may be missing, so that a mistyped path is not created.
    fn directory(path: &Path) -> Result<Self> {
        let refused = || {
            Error::invalid(
                "target",
                format!("{} is not a directory, nor a new name in one", path.display()),
            )
        };
        let new = || {
            Some(
                path.parent()?
                    .canonicalize()
                    .ok()
                    .filter(|it| it.is_dir())?
                    .join(path.file_name()?),
            )
        };
        let path = path
            .canonicalize()
            .ok()
            .or_else(new)
            .filter(|it| it.is_dir() || !it.exists())
            .ok_or_else(refused)?;
        let prefix = object_store::path::Path::from_absolute_path(&path).map_err(|_| refused())?;
        let store = PrefixStore::new(LocalFileSystem::new().with_fsync(true), prefix);
        Ok(Self { directory: Some(path.clone()), ..Self::of(path.display().to_string(), store) })
    }

    pub(crate) fn of(location: String, store: impl ObjectStore) -> Self {
        Self { location, directory: None, store: Arc::new(store) }
    }

    /// The location in its canonical form.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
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

    /// Asks for the object by its name. No object of ours is empty, but some servers describe a
    /// folder as one.
    pub(crate) fn size(&self, path: &str) -> Result<Option<u64>> {
        Ok(self.find(self.store.head(&path.into()))?.map(|it| it.size).filter(|size| *size > 0))
    }

    /// The result may be incomplete.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<ObjectMeta>> {
        RUNTIME
            .block_on(self.store.list(Some(&folder.into())).try_collect())
            .map_err(|error| self.failed(error))
    }

    /// Returns when the object is durable.
    pub(crate) fn put(&self, path: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        RUNTIME
            .block_on(self.store.put(&path.into(), bytes.into()))
            .map(drop)
            .map_err(|error| self.failed(error))
    }

    pub(crate) fn delete(&self, path: &str) -> Result<()> {
        self.find(self.store.delete(&path.into())).map(drop)
    }

    /// Takes an object out of the repository, in a way that an administrator can undo.
    pub(crate) fn quarantine(&self, path: &str) -> Result<()> {
        let Some(bytes) = self.get(path)? else { return Ok(()) };
        self.put(&format!("holdfast/quarantine/{path}"), bytes)?;
        self.delete(path)
    }

    /// Keeps writes from going to the disk below a share that was unmounted.
    pub(crate) fn check_mounted(&self) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let explain = |error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("config: {error}; check that the directory is mounted"),
            )
        };
        fs::metadata(directory.join("config"))
            .map(drop)
            .map_err(|error| self.failed_locally(explain(error)))
    }

    fn failed_locally(&self, error: io::Error) -> Error {
        self.failed(object_store::Error::Generic { store: "directory", source: error.into() })
    }

    /// Deletes the files `NAME#NUMBER` that killed writers have left in a directory. Listings omit them.
    pub(crate) fn delete_partial_files(&self) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let folders = ["data", "index", "snapshots", "keys", "holdfast", "locks"];
        folders
            .iter()
            .try_for_each(|it| sweep(&directory.join(it)))
            .map_err(|error| self.failed_locally(error))
    }
}

fn sweep(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder).into_iter().flatten() {
        let (entry, is_ours) =
            (entry?, |name: &str| name == "snapshots" || name.parse::<rustic_core::Id>().is_ok());
        if entry.file_type()?.is_dir() {
            sweep(&entry.path())?;
        } else if entry
            .file_name()
            .to_string_lossy()
            .split_once('#')
            .is_some_and(|(name, _)| is_ours(name))
        {
            // Locks are written at any time.
            let age =
                entry.metadata().and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok());
            if !folder.ends_with("locks") || age > Some(REQUEST_TIMEOUT) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

fn s3(settings: &BTreeMap<String, String>) -> Result<AmazonS3Builder> {
    // An error means that there is a provider already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut options = ClientOptions::new().with_allow_http(true).with_timeout(REQUEST_TIMEOUT);
    if let Some(pem) = settings.get("CA_CERTIFICATE") {
        let parsed =
            Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|all| !all.is_empty());
        let parsed = parsed
            .ok_or_else(|| Error::invalid("CA_CERTIFICATE", "accepted: certificates in PEM"))?;
        options = parsed.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    let mut builder =
        AmazonS3Builder::new().with_client_options(options).with_disable_bulk_delete(true);
    for (index, (name, key)) in SETTINGS.into_iter().enumerate() {
        match settings.get(name).map(|value| value.trim()) {
            Some(value) if value.contains(char::is_control) => {
                return Err(Error::invalid(name, "it must be one line"));
            }
            Some(value) => builder = builder.with_config(key, value),
            None if index < 2 => {
                return Err(Error::invalid(
                    name,
                    "it is missing; set it in the target's Secret, in --s3-credentials or in the environment",
                ));
            }
            None => {}
        }
    }
    Ok(builder)
}
