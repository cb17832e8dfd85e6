//! A volume's share of its node's budgets for buffers and rebuilds.

use crate::context::{Context, Work};
use engine::{Input, Output, ResyncWindow};
use flow::{Budgets, FrontendBudget, RebuildBudget};
use types::{BlockOp, FixedMap, IoId, VolumeId};
use wire::Request;

/// The budgets that all attached volumes share.
pub(super) struct Shared {
    buffers: FrontendBudget,
    rebuilds: RebuildBudget,
}

impl Shared {
    pub(super) fn new(budgets: Budgets) -> Self {
        Self {
            buffers: FrontendBudget::new(budgets.frontends),
            rebuilds: RebuildBudget::new(budgets.rebuilds),
        }
    }
}

#[derive(Default)]
pub(super) struct Share {
    /// The bytes of buffers that each request of a front-end holds or will need.
    requests: FixedMap<IoId, u64>,
    /// Their sum.
    held: u64,
    /// What the engine was last told.
    window: ResyncWindow,
}

impl Share {
    pub(super) fn has_capacity(&self, shared: &Shared) -> bool {
        shared.buffers.admits(self.held)
    }

    /// Charges a request of a front-end.
    pub(super) fn submitted(&mut self, shared: &mut Shared, id: IoId, op: &BlockOp) {
        let bytes = match op {
            BlockOp::Write { data, .. } => data.capacity() as u64,
            BlockOp::Read { len, .. } => u64::from(*len).next_power_of_two(),
            _ => return,
        };
        self.requests.insert(id, bytes);
        self.hold(shared, self.held + bytes);
    }

    /// Accounts for an output of the engine of `volume`.
    pub(super) fn observe(
        &mut self,
        shared: &mut Shared,
        cx: &mut Context,
        volume: VolumeId,
        output: &Output,
    ) {
        match output {
            Output::Complete { id, .. } => {
                let bytes = self.requests.remove(id).unwrap_or(0);
                self.hold(shared, self.held - bytes);
            }
            Output::Stopped { .. } => {
                self.requests.clear();
                self.hold(shared, 0);
            }
            Output::Send { request, background: true, .. } => {
                let bytes = shared.rebuilds.requested(cx.now(), volume, length(request));
                let window = ResyncWindow { bytes, small_steps: cx.is_interactive() };
                if core::mem::replace(&mut self.window, window) != window {
                    cx.queue(Work::Engine(volume, Input::ResyncWindow(window)));
                }
            }
            _ => {}
        }
    }

    fn hold(&mut self, shared: &mut Shared, bytes: u64) {
        shared.buffers.update(core::mem::replace(&mut self.held, bytes), bytes);
    }
}

/// The bytes that a request of a resync covers.
fn length(request: &Request) -> u64 {
    match request {
        Request::Write { data, .. } => data.len() as u64,
        Request::Read { len, .. }
        | Request::ReadSnapshot { len, .. }
        | Request::Check { len, .. } => u64::from(*len),
        Request::Hash { len, .. }
        | Request::HashSnapshot { len, .. }
        | Request::WriteZeroes { len, .. } => *len,
        _ => 0,
    }
}
