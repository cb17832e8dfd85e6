//! At the start: what a former daemon left is taken, and what nobody kept is removed.

use super::escrow;
use super::keeper::Keeper;
use super::note::{Inherited, Kept, Note};
use super::served::backing_file;
use crate::config::Config;
use std::path::{Path, PathBuf};

/// Takes what a former daemon of this configuration left, and removes what nobody keeps: loop, NBD and ublk
/// devices, FUSE mounts and sockets. Blocking; to be called before anything is served.
pub(in crate::control) fn inherit(keeper: &Keeper, config: &Config) -> Vec<Inherited> {
    let data_dir = &config.data_dir;
    let mut inherited = Vec::new();
    let mut ublks = super::ublk::find(config);
    let mut keys = Vec::new();
    for (device, fuse) in keeper.inherit() {
        if let Some(volume) = escrow::volume_of(&device) {
            keys.push((volume, escrow::read(fuse)));
            continue;
        }
        let parsed =
            device.volume.parse().ok().zip(serde_json::from_str::<Note>(&device.note).ok());
        // Of a device without a note that makes sense nobody knows who may serve it.
        let Some((volume, note)) = parsed else {
            tracing::warn!(
                volume = device.volume,
                note = device.note,
                "a strange device is removed"
            );
            remove(&device.mount, &device.backing);
            drop(keeper.with(Keeper::connect, |holder| holder.forget(&device.volume)));
            continue;
        };
        let Some(label) = note.ublk else {
            inherited.push(Inherited { volume, note, kept: Kept::Fuse(fuse), key: None });
            continue;
        };
        // One that no engine may serve has failed (R4).
        match ublks.iter().position(|device| device.label().0 == label) {
            Some(at) if !note.engines.is_empty() => {
                inherited.push(Inherited {
                    volume,
                    note,
                    kept: Kept::Ublk(ublks.swap_remove(at)),
                    key: None,
                });
            }
            _ => keeper.forget(volume),
        }
    }
    for orphan in ublks {
        let device = orphan.path().display();
        tracing::info!(%device, "removing what a former process left");
        if let Err(error) = orphan.delete() {
            tracing::warn!(%device, %error, "a remnant could not be removed");
        }
    }
    for mount in entries(&data_dir.join("fuse")) {
        let volume = mount.file_name().and_then(|name| name.to_string_lossy().parse().ok());
        let Some(volume) = volume else {
            tracing::warn!(mount = %mount.display(), "not named after a volume, left alone");
            continue;
        };
        if !inherited.iter().any(|inherited| inherited.volume == volume) {
            tracing::info!(mount = %mount.display(), "removing what a former process left");
            remove(&mount, &backing_file(config, volume));
        }
    }
    inherited.extend(super::kernel_nbd::inherit(config).into_iter().map(
        |(volume, note, device)| Inherited { volume, note, kept: Kept::Nbd(device), key: None },
    ));
    for (volume, key) in keys {
        match (inherited.iter_mut().find(|device| device.volume == volume), key) {
            (Some(device), Ok(key)) => device.key = Some(key),
            _ => keeper.forget(escrow::name(volume)),
        }
    }
    for socket in entries(&data_dir.join("nbd")) {
        if let Err(error) = std::fs::remove_file(&socket) {
            tracing::warn!(socket = %socket.display(), %error, "a remnant could not be removed");
        }
    }
    inherited
}

fn remove(mount: &Path, backing: &Path) {
    for error in holder::remove_device(mount, backing) {
        tracing::warn!(mount = %mount.display(), %error, "a remnant could not be removed");
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    entries.filter_map(|entry| Some(entry.ok()?.path())).collect()
}
