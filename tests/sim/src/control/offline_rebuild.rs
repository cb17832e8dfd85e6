//! Offline rebuild: an engine without a device resyncs the replicas of a detached volume. Mirrors
//! the daemon's `control::attach::offline_rebuild`
//! (docs/decisions/0019-detached-volumes.md).

use super::call::Call;
use super::operation::{Purpose, Stage};
use crate::world::World;
use core::time::Duration;
use policy::attachment::is_ours;
use policy::replace::offline_rebuild_done;
use std::sync::Arc;
use types::{NodeId, VolumeId};

const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn offline_rebuild(&mut self, n: usize, volume: VolumeId) {
        self.begin_internally(n, volume, Purpose::OfflineRebuild);
    }

    /// Asks the node that has `volume` attached without a device to release it.
    pub(super) fn request_yield(&mut self, n: usize, volume: VolumeId, node: NodeId) {
        self.call_node(n, node, Call::Yield { volume });
    }

    pub(super) fn yield_requested(&mut self, n: usize, volume: VolumeId) {
        if let Some(operation) = self.control(n).and_then(|c| c.operations.get_mut(&volume)) {
            operation.yield_requested = true;
        }
    }

    /// Ends offline rebuilds that are finished, block another attach, or need a new attachment.
    pub(super) fn offline_rebuild_timers(&mut self, n: usize) {
        let now = self.local(n);
        let Some(process) = &mut self.nodes[n].process else { return };
        let state = Arc::clone(process.meta.state());
        let mut over = Vec::new();
        for (volume, operation) in &mut process.control.operations {
            let Stage::Rebuilding { size, since } = &mut operation.stage else { continue };
            let ours = is_ours(&state, *volume, operation.epoch, operation.instance);
            let same = state.volumes.get(volume).is_some_and(|record| record.size == *size);
            let failed = process.control.locals.get(volume).is_none_or(|local| local.failed);
            *since = offline_rebuild_done(&state, *volume).then(|| since.unwrap_or(now));
            let idle = since.is_some_and(|since| now.since(since) >= IDLE_TIMEOUT);
            if idle || operation.yield_requested || failed || !ours || !same {
                operation.attach = false;
                over.push(*volume);
            }
        }
        for volume in over {
            self.tear_down(n, volume);
        }
    }
}
