//! What a daemon leaves its successor of a kernel device (R14).

use encryption::DataKey;
use hostio::nbd::NbdDevice;
use hostio::ublk::UblkDevice;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use types::{EngineInstance, VolumeId};

/// What a daemon wants its successor to know of a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::control) struct Note {
    /// The engines that the device may be served by: if Raft's record names one of them, no other
    /// node has written the volume since.
    pub(in crate::control) engines: BTreeSet<EngineInstance>,
    /// The device.
    pub(in crate::control) device: PathBuf,
    /// Connections that a device of the kernel's NBD driver was made with: it can have no others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) connections: Option<usize>,
    /// Likewise, how long the kernel lets requests wait for a daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) grace_seconds: Option<u64>,
    /// The label of a ublk device. A holder that is older than ublk hands on this one, and drops its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ublk: Option<u64>,
    /// The limits of its I/O do not hold for now.
    #[serde(default)]
    pub(super) limits_lifted: bool,
}

impl Note {
    pub(super) fn text(&self) -> io::Result<String> {
        Ok(serde_json::to_string(self)?)
    }
}

/// A device that a former daemon left.
#[derive(Debug)]
pub(in crate::control) struct Inherited {
    pub(in crate::control) volume: VolumeId,
    pub(in crate::control) note: Note,
    pub(super) kept: Kept,
    /// If its volume is encrypted, and the holder has lived.
    pub(super) key: Option<DataKey>,
}

/// What is left of it.
#[derive(Debug)]
pub(super) enum Kept {
    /// The holder's copy of its descriptor.
    Fuse(OwnedFd),
    /// All of it, but for its sockets.
    Nbd(NbdDevice),
    /// All of it, but for a server.
    Ublk(UblkDevice),
}
