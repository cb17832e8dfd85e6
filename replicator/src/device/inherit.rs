//! At startup, takes over the previous daemon's preserved devices and removes its other leftovers.

use super::fd_store::FdStoreLink;
use super::memory::{Memory, read_key};
use super::note::{Inherited, Kept, Note};
use super::setup::backing_file;
use crate::config::Config;
use data::WriteBackLog;
use hostio::ublk::UblkDevice;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use types::VolumeId;

/// A memfd that the fd store has kept for the device of `volume`.
struct KeptMemory {
    memory: Memory,
    volume: VolumeId,
    fd: OwnedFd,
}

/// Returns the devices that the previous daemon preserved, and removes all its other loop, NBD and
/// ublk devices, FUSE mounts and sockets. Blocks, and must be called before anything is served.
pub(super) fn inherit(fd_store: &FdStoreLink, config: &Config) -> Vec<Inherited> {
    let mut inherited = Vec::new();
    let mut unclaimed_ublks = super::ublk::find(config);
    let mut memories = Vec::new();
    for (entry, fd) in fd_store.inherit() {
        match Memory::of(&entry) {
            Some((memory, volume)) => memories.push(KeptMemory { memory, volume, fd }),
            None => inherited.extend(inherit_device(fd_store, &entry, fd, &mut unclaimed_ublks)),
        }
    }
    remove_ublk_devices(unclaimed_ublks);
    remove_leftover_mounts(config, &inherited);
    // The notes of kernel NBD devices are in files, not in the fd store.
    for (volume, note, device) in super::kernel_nbd::inherit(config) {
        inherited.push(Inherited::new(volume, note, Kept::Nbd(device)));
    }
    // Only now are the devices of all kinds known.
    assign_memories(fd_store, memories, &mut inherited);
    remove_sockets(config);
    inherited
}

/// Takes over the FUSE or ublk device of an `entry` of the fd store. If the device cannot be resumed, the
/// entry is removed. A ublk device is taken out of `unclaimed_ublks` only if it is returned.
fn inherit_device(
    fd_store: &FdStoreLink,
    entry: &fdstore::Device,
    fd: OwnedFd,
    unclaimed_ublks: &mut Vec<UblkDevice>,
) -> Option<Inherited> {
    let volume = entry.volume.parse::<VolumeId>();
    let note = serde_json::from_str::<Note>(&entry.note);
    // Without a valid note, it is unknown which engines may serve the device.
    let (Ok(volume), Ok(note)) = (volume, note) else {
        tracing::warn!(
            volume = entry.volume,
            note = entry.note,
            "removing a device with an invalid note"
        );
        remove_fuse_device(&entry.mount, &entry.backing);
        drop(fd_store.with(FdStoreLink::connect, |store| store.forget(&entry.volume)));
        return None;
    };
    let Some(label) = note.ublk else {
        return Some(Inherited::new(volume, note, Kept::Fuse(fd)));
    };
    // A note without engines marks a failed device (R4).
    let has_failed = note.engines.is_empty();
    match unclaimed_ublks.iter().position(|device| device.label().0 == label) {
        Some(at) if !has_failed => {
            Some(Inherited::new(volume, note, Kept::Ublk(unclaimed_ublks.swap_remove(at))))
        }
        _ => {
            fd_store.forget(volume);
            None
        }
    }
}

fn remove_ublk_devices(leftovers: Vec<UblkDevice>) {
    for leftover in leftovers {
        let device = leftover.path().display();
        tracing::info!(%device, "removing a leftover of the previous daemon");
        if let Err(error) = leftover.delete() {
            tracing::warn!(%device, %error, "cannot remove a leftover");
        }
    }
}

/// Removes the FUSE mounts and loop devices of all volumes that are not `inherited`.
fn remove_leftover_mounts(config: &Config, inherited: &[Inherited]) {
    for mount in paths_in(&config.data_dir.join("fuse")) {
        let volume = mount.file_name().and_then(|name| name.to_string_lossy().parse().ok());
        let Some(volume) = volume else {
            tracing::warn!(mount = %mount.display(), "ignoring a mount that is not named after a volume");
            continue;
        };
        if !inherited.iter().any(|device| device.volume == volume) {
            tracing::info!(mount = %mount.display(), "removing a leftover of the previous daemon");
            remove_fuse_device(&mount, &backing_file(config, volume));
        }
    }
}

/// Gives each memfd to its device. The fd store forgets one that has no device or cannot be read.
fn assign_memories(fd_store: &FdStoreLink, memories: Vec<KeptMemory>, inherited: &mut [Inherited]) {
    for KeptMemory { memory, volume, fd } in memories {
        let device = inherited.iter_mut().find(|device| device.volume == volume);
        let is_used = device.is_some_and(|device| add_memory(device, memory, fd).is_ok());
        if !is_used {
            fd_store.forget(memory.name(volume));
        }
    }
}

fn add_memory(device: &mut Inherited, memory: Memory, fd: OwnedFd) -> io::Result<()> {
    match memory {
        Memory::Key => device.key = Some(read_key(fd)?),
        Memory::WriteBackLog => device.write_back_log = Some(WriteBackLog::open(fd)?),
    }
    Ok(())
}

/// Removes the files of the previous daemon's NBD sockets.
fn remove_sockets(config: &Config) {
    for socket in paths_in(&config.data_dir.join("nbd")) {
        if let Err(error) = std::fs::remove_file(&socket) {
            tracing::warn!(socket = %socket.display(), %error, "cannot remove a leftover");
        }
    }
}

fn remove_fuse_device(mount: &Path, backing: &Path) {
    for error in fdstore::remove_device(mount, backing) {
        tracing::warn!(mount = %mount.display(), %error, "cannot remove a leftover");
    }
}

/// The entries of `directory`; none if it cannot be read.
fn paths_in(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    entries.filter_map(|entry| Some(entry.ok()?.path())).collect()
}
