//! The data key of a device outlives the daemon as the device does (R14), and touches no disk: it is in a file in memory,
//! whose descriptor the holder keeps like that of a device, and closes with those when no daemon comes back.

use super::blocking::{blocking, log};
use super::host::Host;
use encryption::DataKey;
use holder::HolderError;
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use tonic::Status;
use types::VolumeId;

/// Before the volume's id, in the name that the holder knows a key by.
const PREFIX: &str = "key-of-";

pub(super) fn name(volume: VolumeId) -> String {
    format!("{PREFIX}{volume}")
}

pub(super) async fn deposit(host: Host<'_>, volume: VolumeId, key: DataKey) -> Result<(), Status> {
    // Nothing is ever there: a holder of any version finds nothing to remove.
    let nowhere = host.config.data_dir.join(name(volume));
    let entry = holder::Device {
        volume: name(volume),
        mount: nowhere.clone(),
        backing: nowhere,
        ublk: None,
        note: String::new(),
    };
    let keeper = Arc::clone(host.keeper);
    let deposit = move || -> Result<(), HolderError> {
        let memory =
            memfd_create("holdfast-key", MFdFlags::MFD_CLOEXEC).map_err(io::Error::from)?;
        let mut memory = File::from(memory);
        memory.write_all(key.expose())?;
        keeper.keep(&entry, &memory)
    };
    blocking("hand the key to the device holder", deposit).await
}

/// A holder that is silent may have it.
pub(super) async fn is_deposited(host: Host<'_>, volume: VolumeId) -> bool {
    let keeper = Arc::clone(host.keeper);
    let ask = move || Ok::<_, HolderError>(keeper.keeps(name(volume)));
    blocking("ask the device holder for a key", ask).await.unwrap_or(true)
}

pub(super) async fn withdraw(host: Host<'_>, volume: VolumeId) {
    let keeper = Arc::clone(host.keeper);
    let forget = move || {
        keeper.forget(name(volume));
        Ok::<_, HolderError>(())
    };
    log(volume, blocking("take the key from the device holder", forget).await);
}

/// The volume of an entry of the holder that is a key.
pub(super) fn volume_of(entry: &holder::Device) -> Option<VolumeId> {
    entry.volume.strip_prefix(PREFIX)?.parse().ok()
}

pub(super) fn read(memory: OwnedFd) -> io::Result<DataKey> {
    DataKey::read(|bytes| File::from(memory).read_exact_at(bytes, 0))
}
