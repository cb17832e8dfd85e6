//! Carries a pool's boot id from one run of the daemon to the next (R9).
//!
//! The file exists only while the pool has lost no write, and is valid only for the boot of the host
//! that wrote it. It therefore needs no sync, and losing it is safe: the pool then looks rebooted.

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

impl BootFile {
    /// The pool's boot id, unless the host has rebooted or the disk has failed since it was stored.
    #[must_use]
    pub fn load(&self) -> Option<BootId> {
        let text = std::fs::read_to_string(&self.path).ok()?;
        text.strip_prefix(&self.host.to_string())?.trim().parse().ok()
    }

    pub(crate) fn store(&self, boot: BootId) {
        if self.load() != Some(boot)
            && let Err(error) = std::fs::write(&self.path, format!("{} {boot}\n", self.host))
        {
            tracing::warn!(path = %self.path.display(), %error, "a restart of the daemon will count as a reboot");
        }
    }

    /// Invalidates the id. This needs no free space.
    pub fn remove(&self) {
        if let Err(error) = std::fs::remove_file(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::error!(path = %self.path.display(), %error, "cannot record the disk error; reboot this host instead of restarting the daemon");
        }
    }
}
