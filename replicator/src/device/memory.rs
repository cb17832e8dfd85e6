//! Preserves what a device has in memory across a restart of the daemon (R14), without writing it to disk.
//! Each part is a memfd that the fd store keeps like a device's descriptor, and closes with the devices if
//! no daemon returns.

use super::blocking::{blocking, log};
use super::host::Host;
use encryption::DataKey;
use fdstore::FdStoreError;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// What a memfd holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Memory {
    Key,
    /// A [`data::WriteBackLog`].
    WriteBackLog,
}

impl Memory {
    /// Identifies an entry of the fd store; `None` if it is a device.
    pub(super) fn of(entry: &fdstore::Device) -> Option<(Self, VolumeId)> {
        [Self::Key, Self::WriteBackLog].into_iter().find_map(|memory| {
            let volume = entry.volume.strip_prefix(memory.prefix())?;
            Some((memory, volume.parse().ok()?))
        })
    }

    const fn prefix(self) -> &'static str {
        match self {
            Self::Key => "key-of-",
            Self::WriteBackLog => "write-back-of-",
        }
    }

    /// The name in the fd store.
    pub(super) fn name(self, volume: VolumeId) -> String {
        format!("{}{volume}", self.prefix())
    }

    pub(super) async fn deposit(
        self,
        host: &Host,
        volume: VolumeId,
        fd: impl AsFd + Send + 'static,
    ) -> Result<(), Status> {
        // This path never exists, so the fd store has nothing to clean up for the entry.
        let nowhere = host.config.data_dir.join(self.name(volume));
        let entry = fdstore::Device {
            volume: self.name(volume),
            mount: nowhere.clone(),
            backing: nowhere,
            ublk: None,
            note: String::new(),
        };
        let fd_store = Arc::clone(&host.fd_store);
        blocking("hand a device's memory to the fd store", move || fd_store.keep(&entry, &fd)).await
    }

    /// Returns true if the fd store does not respond, because it may have the entry.
    pub(super) async fn is_deposited(self, host: &Host, volume: VolumeId) -> bool {
        let fd_store = Arc::clone(&host.fd_store);
        let ask = move || Ok::<_, FdStoreError>(fd_store.keeps(self.name(volume)));
        blocking("ask the fd store", ask).await.unwrap_or(true)
    }

    pub(super) async fn withdraw(self, host: &Host, volume: VolumeId) {
        let fd_store = Arc::clone(&host.fd_store);
        let forget = move || {
            fd_store.forget(self.name(volume));
            Ok::<_, FdStoreError>(())
        };
        log(volume, blocking("update the fd store", forget).await);
    }
}

pub(super) async fn deposit_key(
    host: &Host,
    volume: VolumeId,
    key: &DataKey,
) -> Result<(), Status> {
    let memory = memfd_create("holdfast-key", MFdFlags::MFD_CLOEXEC).map_err(io::Error::from)?;
    let mut memory = File::from(memory);
    memory.write_all(key.expose())?;
    Memory::Key.deposit(host, volume, memory).await
}

pub(super) fn read_key(memory: OwnedFd) -> io::Result<DataKey> {
    DataKey::read(|bytes| File::from(memory).read_exact_at(bytes, 0))
}
