//! The block devices of all hosts, with what the fd store keeps about them.

use super::nbd::Driver;
use crate::node::Death;
use data::WriteBackLog;
use std::collections::{BTreeMap, BTreeSet};
use types::{EngineInstance, Epoch, VolumeId};

/// A block device, which may outlive its daemon (R14).
#[derive(Debug)]
pub(crate) struct KernelDevice {
    /// The epoch in which it was last served.
    pub(crate) epoch: Epoch,
    /// In bytes.
    pub(crate) size: u64,
    /// The engines in its note.
    pub(crate) engines: BTreeSet<EngineInstance>,
    /// The first later epoch in which another engine was active.
    pub(crate) taken_over: Option<Epoch>,
    /// It waits to take the volume in a migration. Only the engine of a new device counts as `taken_over`.
    pub(super) is_target: bool,
    /// Whether a daemon fetches its requests.
    pub(super) served: bool,
    /// Whether the fd store has it.
    pub(super) preserved: bool,
    /// Its connection to the running daemon.
    pub(super) driver: Option<Driver>,
    pub(super) write_back_log: Option<WriteBackLog>,
}

/// The devices, by node index and volume.
#[derive(Debug, Default)]
pub(crate) struct Table(pub(super) BTreeMap<(usize, VolumeId), KernelDevice>);

impl Table {
    pub(crate) fn get(&self, n: usize, volume: VolumeId) -> Option<&KernelDevice> {
        self.0.get(&(n, volume))
    }

    /// Records that `engine` is active in `epoch`, on any node.
    pub(crate) fn engine_activated(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        engine: EngineInstance,
    ) {
        for ((_, of), device) in &mut self.0 {
            if *of == volume
                && !device.is_target
                && device.epoch < epoch
                && !device.engines.contains(&engine)
            {
                device.taken_over.get_or_insert(epoch);
            }
        }
    }

    /// Records that a new device is served in `epoch`, on any node.
    pub(super) fn supersede_targets(&mut self, volume: VolumeId, epoch: Epoch) {
        for ((_, of), device) in &mut self.0 {
            if *of == volume && device.is_target && device.epoch < epoch {
                device.taken_over.get_or_insert(epoch);
            }
        }
    }

    /// Removes the devices of node `n`, except those that the fd store of a running host preserves.
    pub(crate) fn daemon_died(&mut self, n: usize, death: Death) {
        self.0.retain(|(node, _), device| {
            if *node != n {
                return true;
            }
            device.served = false;
            device.driver = None;
            death == Death::Kill && device.preserved
        });
    }
}
