//! The credentials of a running process. A change affects only new connections.

use crate::error::Error;
use crate::file::{PREVIOUS, Texts};
use crate::identity::TlsIdentity;
use crate::mirror;
use crate::removed::RemovedNodes;
use crate::secret::{self, on_disk, with_suffix};
use core::time::Duration;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::SystemTime;

/// How often the file is read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The current credentials of a process, shared by all clones. The default has no certificate yet,
/// so every connection fails.
#[derive(Clone, Debug, Default)]
pub struct Credentials(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    identity: Mutex<Option<Arc<TlsIdentity>>>,
    removed_nodes: RemovedNodes,
    path: Option<PathBuf>,
}

impl Credentials {
    /// Loads the file at `path` and reloads it whenever it changes.
    ///
    /// # Errors
    /// [`Error`].
    pub fn follow(path: &Path) -> Result<Self, Error> {
        let texts = Texts::read(path)?;
        let credentials =
            Self(Arc::new(Shared { path: Some(path.to_owned()), ..Shared::default() }));
        credentials.replace(texts.parse()?);
        tokio::spawn(reread(path.to_owned(), Some(texts), Arc::downgrade(&credentials.0)));
        Ok(credentials)
    }

    /// Like [`Self::follow`], for a file that another process is yet to write. Until then, every
    /// connection fails.
    #[must_use]
    pub fn follow_once_created(path: &Path) -> Self {
        Self::follow(path).unwrap_or_else(|error| {
            tracing::info!(%error, "waiting for credentials");
            let shared = Arc::new(Shared { path: Some(path.to_owned()), ..Shared::default() });
            tokio::spawn(reread(path.to_owned(), None, Arc::downgrade(&shared)));
            Self(shared)
        })
    }

    /// Credentials that are not backed by a file.
    #[must_use]
    pub fn fixed(identity: TlsIdentity) -> Self {
        let credentials = Self::default();
        credentials.replace(identity);
        credentials
    }

    fn identity(&self) -> MutexGuard<'_, Option<Arc<TlsIdentity>>> {
        self.0.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Uses `identity` for all new connections.
    pub fn replace(&self, identity: TlsIdentity) {
        *self.identity() = Some(Arc::new(identity));
    }

    /// The current identity; `None` if there is no certificate yet.
    #[must_use]
    pub fn current(&self) -> Option<Arc<TlsIdentity>> {
        self.identity().clone()
    }

    /// The file that these credentials are loaded from.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.0.path.as_deref()
    }

    /// The nodes whose certificates are no longer accepted.
    #[must_use]
    pub fn removed_nodes(&self) -> &RemovedNodes {
        &self.0.removed_nodes
    }

    /// Whether a previous CA is still trusted.
    #[must_use]
    pub fn is_rotating_ca(&self) -> bool {
        self.current().is_some_and(|now| now.previous_ca_expires_at().is_some())
    }

    /// Stops trusting the previous CA, also after a restart. The caller has verified that all nodes
    /// have certificates from the CA with fingerprint `ca`. Does nothing if that is no longer the
    /// current CA.
    ///
    /// # Errors
    /// [`Error::Write`], in which case the rotation continues.
    pub async fn finish_ca_rotation(&self, ca: &str) -> Result<(), Error> {
        if !self.is_rotating_ca() || self.current().is_none_or(|now| now.ca() != ca) {
            return Ok(());
        }
        if let Some(path) = self.path() {
            // The removal must be durable before it takes effect.
            let previous = with_suffix(path, PREVIOUS);
            on_disk(&previous, |previous| {
                mirror::remove(previous);
                secret::remove(previous)
            })
            .await?;
        }
        if let Some(identity) = self.identity().as_mut().filter(|now| now.ca() == ca) {
            *identity = Arc::new(identity.without_previous_ca()?);
        }
        Ok(())
    }
}

async fn reread(path: PathBuf, mut known: Option<Texts>, shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let Some(credentials) = shared.upgrade().map(Credentials) else { return };
        let Ok(texts) = on_disk(&path, Texts::read).await else { continue };
        let previous_ca_expires_at =
            credentials.current().and_then(|now| now.previous_ca_expires_at());
        if known.as_ref() == Some(&texts)
            && previous_ca_expires_at.is_none_or(|end| SystemTime::now() < end)
        {
            continue;
        }
        match texts.parse() {
            Ok(read) => {
                tracing::info!(subject = %read.subject, ca = read.ca(), "new credentials");
                credentials.replace(read);
            }
            Err(error) => {
                tracing::error!(%error, "cannot load the new credentials; keeping the current ones")
            }
        }
        known = Some(texts);
    }
}
