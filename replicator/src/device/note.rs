//! The note that a daemon leaves for the next one about each kernel device (R14).

use data::WriteBackLog;
use encryption::DataKey;
use hostio::nbd::NbdDevice;
use hostio::queue::Originals;
use hostio::ublk::UblkDevice;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use types::{EngineInstance, VolumeId};

/// Stored as JSON, in the fd store or in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Note {
    /// The engines that may have served the device. If Raft's record names one of them, no other
    /// node has written the volume since.
    pub(super) engines: BTreeSet<EngineInstance>,
    pub(super) device: PathBuf,
    /// For a kernel NBD device, the number of connections, which is fixed at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) connections: Option<usize>,
    /// For a kernel NBD device, how long the kernel lets requests wait for a daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) grace_seconds: Option<u64>,
    /// The label of a ublk device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ublk: Option<u64>,
    /// The volume's I/O limits are suspended.
    #[serde(default)]
    pub(super) limits_lifted: bool,
    /// The settings of the device's queue that are restored when it is removed.
    #[serde(default, skip_serializing_if = "Originals::is_empty")]
    pub(super) queue: Originals,
}

impl Note {
    pub(super) fn text(&self) -> io::Result<String> {
        Ok(serde_json::to_string(self)?)
    }

    pub(super) fn is_valid(text: &str) -> bool {
        serde_json::from_str::<Self>(text).is_ok()
    }
}

/// A device that the previous daemon left.
#[derive(Debug)]
pub(super) struct Inherited {
    pub(super) volume: VolumeId,
    pub(super) note: Note,
    pub(super) kept: Kept,
    /// Set if the volume is encrypted and the fd store survived.
    pub(super) key: Option<DataKey>,
    pub(super) write_back_log: Option<WriteBackLog>,
}

impl Inherited {
    pub(super) const fn new(volume: VolumeId, note: Note, kept: Kept) -> Self {
        Self { volume, note, kept, key: None, write_back_log: None }
    }

    /// See [`engine::EngineConfig::unreplicated`].
    pub(super) fn unreplicated(&self) -> Option<Vec<Range<u64>>> {
        // The fd store may have missed the removal of an earlier device's log.
        let log = self.write_back_log.as_ref()?;
        self.note.engines.contains(&log.engine()).then(|| log.ranges())
    }
}

/// The part of a device that survived the restart.
#[derive(Debug)]
pub(super) enum Kept {
    /// The fd store's copy of its descriptor.
    Fuse(OwnedFd),
    /// The device, without its sockets.
    Nbd(NbdDevice),
    /// The device, without a server.
    Ublk(UblkDevice),
}
