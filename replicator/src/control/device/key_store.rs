//! Preserves a device's data key across a restart of the daemon (R14) without writing it to disk.
//! The key is in a memfd that the fd store keeps like a device's descriptor, and closes with the
//! devices if no daemon returns.

use super::blocking::{blocking, log};
use super::host::Host;
use encryption::DataKey;
use fdstore::FdStoreError;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// A key's name in the fd store is this prefix plus the volume id.
const PREFIX: &str = "key-of-";

pub(super) fn name(volume: VolumeId) -> String {
    format!("{PREFIX}{volume}")
}

pub(super) async fn deposit(host: Host<'_>, volume: VolumeId, key: DataKey) -> Result<(), Status> {
    // This path never exists, so the fd store has nothing to clean up for the entry.
    let nowhere = host.config.data_dir.join(name(volume));
    let entry = fdstore::Device {
        volume: name(volume),
        mount: nowhere.clone(),
        backing: nowhere,
        ublk: None,
        note: String::new(),
    };
    let fd_store = Arc::clone(host.fd_store);
    let deposit = move || -> Result<(), FdStoreError> {
        let memory =
            memfd_create("holdfast-key", MFdFlags::MFD_CLOEXEC).map_err(io::Error::from)?;
        let mut memory = File::from(memory);
        memory.write_all(key.expose())?;
        fd_store.keep(&entry, &memory)
    };
    blocking("hand the key to the fd store", deposit).await
}

/// Returns true if the fd store does not respond, because it may have the key.
pub(super) async fn is_deposited(host: Host<'_>, volume: VolumeId) -> bool {
    let fd_store = Arc::clone(host.fd_store);
    let ask = move || Ok::<_, FdStoreError>(fd_store.keeps(name(volume)));
    blocking("ask the fd store for a key", ask).await.unwrap_or(true)
}

pub(super) async fn withdraw(host: Host<'_>, volume: VolumeId) {
    let fd_store = Arc::clone(host.fd_store);
    let forget = move || {
        fd_store.forget(name(volume));
        Ok::<_, FdStoreError>(())
    };
    log(volume, blocking("remove the key from the fd store", forget).await);
}

/// The volume whose key `entry` is; `None` if it is a device.
pub(super) fn volume_of(entry: &fdstore::Device) -> Option<VolumeId> {
    entry.volume.strip_prefix(PREFIX)?.parse().ok()
}

pub(super) fn read(memory: OwnedFd) -> io::Result<DataKey> {
    DataKey::read(|bytes| File::from(memory).read_exact_at(bytes, 0))
}
