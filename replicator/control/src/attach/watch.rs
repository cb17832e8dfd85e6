//! Keeps engines in step with the applied state.

use super::attachments::{Attachments, Engine};
use super::limits;
use super::part::Attacher;
use client::api::EventKind;
use engine::MemberSpec;
use metadata::{Limits, State, Suspension, Volume};
use policy::attachment::{is_ours, members};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{Epoch, NodeId, VolumeId};

/// What an engine was last told about its record.
#[derive(PartialEq)]
struct Settings {
    epoch: Epoch,
    members: Vec<MemberSpec>,
    limits: Limits,
}

impl Settings {
    fn of(state: &State, record: &Volume, here: NodeId) -> Self {
        let mut members = members(state, record, here);
        // The engine's own view of the ISR is more current.
        for member in &mut members {
            member.in_isr = false;
        }
        Self { epoch: record.epoch, members, limits: record.limits }
    }
}

/// Returns this node's engines and a state that includes all of them. The state is read second, so it
/// contains the BeginAttach of each.
fn observe(
    attachments: &Attachments,
    state: impl FnOnce() -> Arc<State>,
) -> (BTreeMap<VolumeId, Engine>, Arc<State>) {
    let engines = attachments.engines();
    (engines, state())
}

/// Fails the engines of superseded attachments immediately, and sends changed members and limits to
/// the others.
pub(super) async fn follow(attacher: Arc<Attacher>) {
    let node = &attacher.node;
    // The status changes with every applied entry, and with a suspension.
    let mut status = node.meta.watch_status();
    let mut sent: BTreeMap<VolumeId, Settings> = BTreeMap::new();
    let mut applied = 0;
    let mut failure_timeout = None;
    loop {
        let superseded = status.borrow_and_update().suspended == Some(Suspension::Superseded);
        let (engines, state) = observe(&attacher.attachments, || node.meta.state());
        let changes =
            state.changes_since(applied).filter(|changes| changes.nodes.is_empty() && !superseded);
        applied = state.applied;
        attacher.lost_devices.forget_replaced(&state);
        if failure_timeout != state.failure_timeout {
            failure_timeout = state.failure_timeout;
            sent.clear();
        }
        sent.retain(|volume, _| engines.contains_key(volume));
        for (volume, Engine { epoch, instance }) in engines {
            let unchanged =
                changes.as_ref().is_some_and(|changes| !changes.volumes.contains(&volume));
            if unchanged && sent.get(&volume).is_some_and(|settings| settings.epoch == epoch) {
                continue;
            }
            if superseded || !is_ours(&state, volume, epoch, instance) {
                supersede(&attacher, volume, epoch);
                continue;
            }
            let Some(record) = state.volumes.get(&volume) else { continue };
            let settings = Settings::of(&state, record, node.config.node);
            if sent.get(&volume) != Some(&settings) {
                attacher.data.set_members(volume, settings.members.clone());
                limits::apply(&attacher, record);
                sent.insert(volume, settings);
            }
        }
        tokio::select! {
            biased;
            changed = status.changed() => if changed.is_err() {
                return;
            },
            () = attacher.attachments.switched() => {}
        }
    }
}

fn supersede(attacher: &Attacher, volume: VolumeId, epoch: Epoch) {
    // Fail the engine before logging, because its users are waiting.
    if attacher.attachments.fail(volume, epoch, "superseded by a later epoch") {
        attacher.data.fail_engine(volume);
        let message = "superseded: all I/O fails until it is detached";
        attacher.node.events.local(EventKind::AttachmentFailed, Some(volume), Some(epoch), message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::state::{self, Attachment};

    /// A new attachment begins between reading the attachments and reading the state.
    #[test]
    fn attachment_is_never_checked_against_an_older_state() {
        let attachments = Attachments::default();
        let state = || {
            let attachment = Attachment {
                epoch: Epoch(1),
                instance: Default::default(),
                state: state::State::Engine,
            };
            attachments.insert(VolumeId::default(), attachment);
            Arc::default()
        };
        assert!(observe(&attachments, state).0.is_empty());
        assert_eq!(observe(&attachments, Arc::default).0.len(), 1);
    }
}
