//! Carries a pool's boot id from one run of the daemon to the next (R9).
//!
//! The file exists only while the pool has lost no write, and is valid only for the boot of the host
//! that wrote it. It therefore needs no sync, and losing it is safe: the pool then looks rebooted.

use credentials::mirror;
use std::io::ErrorKind;
use std::path::PathBuf;
use types::BootId;

/// The file that holds the boot id of a pool.
#[derive(Clone, Debug)]
pub struct BootFile {
    pub path: PathBuf,
    /// The host's current boot id.
    pub host: BootId,
}

/// The contents of a boot file.
struct Ids {
    host: BootId,
    pool: BootId,
}

impl Ids {
    fn parse(text: &str) -> Option<Self> {
        let (host, pool) = text.trim().split_once(' ')?;
        Some(Self { host: host.parse().ok()?, pool: pool.parse().ok()? })
    }

    fn are_valid(text: &str) -> bool {
        Self::parse(text).is_some()
    }
}

impl BootFile {
    /// The pool's boot id, unless the host has rebooted or the disk has failed since it was stored.
    #[must_use]
    pub fn load(&self) -> Option<BootId> {
        let ids = Ids::parse(&mirror::read(&self.path, Ids::are_valid).ok()?)?;
        (ids.host == self.host).then_some(ids.pool)
    }

    pub(crate) fn store(&self, boot: BootId) {
        if self.load() != Some(boot) {
            mirror::remove(&self.path);
            if let Err(error) = std::fs::write(&self.path, format!("{} {boot}\n", self.host)) {
                tracing::warn!(path = %self.path.display(), %error, "a restart of the daemon will count as a reboot");
                return;
            }
        }
        if let Err(error) = mirror::scrub(&self.path, Ids::are_valid, |path| std::fs::read(path)) {
            tracing::warn!(%error, "a file is not protected from a bad sector");
        }
    }

    /// Invalidates the id. This needs no free space.
    pub fn remove(&self) {
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!(path = %self.path.display(), %error, "cannot record the disk error; reboot this host instead of restarting the daemon");
        }
        mirror::remove(&self.path);
    }
}
