//! Keeps engines in step with the applied state.

use super::attachments::Attachments;
use super::limits;
use super::part::Attacher;
use client::api::EventKind;
use engine::MemberSpec;
use metadata::{Limits, State, Suspension};
use policy::attachment::{is_ours, members};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{EngineInstance, Epoch, VolumeId};

/// Returns this node's attachments and a state that includes all of them. The state is read second,
/// so it contains the BeginAttach of each.
fn observe(
    attachments: &Attachments,
    state: impl FnOnce() -> Arc<State>,
) -> (Vec<(VolumeId, Epoch, EngineInstance)>, Arc<State>) {
    let locals: Vec<_> = {
        let locals = attachments.inner();
        let attached = locals.iter().filter(|(_, local)| local.standby.is_none());
        attached.map(|(id, local)| (*id, local.epoch, local.instance)).collect()
    };
    (locals, state())
}

/// Fails the engines of superseded attachments immediately, and sends changed members and limits to
/// the others.
pub(super) async fn follow(attacher: Arc<Attacher>) {
    let node = &attacher.node;
    // The status changes with every applied entry, and with a suspension.
    let mut status = node.meta.watch_status();
    let mut sent: BTreeMap<VolumeId, (Epoch, Vec<MemberSpec>, Limits)> = BTreeMap::new();
    let mut applied = 0;
    let mut failure_timeout = None;
    loop {
        let superseded = status.borrow_and_update().suspended == Some(Suspension::Superseded);
        let (locals, state) = observe(&attacher.attachments, || node.meta.state());
        let changes =
            state.changes_since(applied).filter(|changes| changes.nodes.is_empty() && !superseded);
        applied = state.applied;
        attacher.lost_devices.forget_replaced(&state);
        if failure_timeout != state.failure_timeout {
            failure_timeout = state.failure_timeout;
            sent.clear();
        }
        sent.retain(|volume, _| locals.binary_search_by_key(volume, |(id, ..)| *id).is_ok());
        for (volume, epoch, instance) in locals {
            let unchanged =
                changes.as_ref().is_some_and(|changes| !changes.volumes.contains(&volume));
            if unchanged && sent.get(&volume).is_some_and(|(of, ..)| *of == epoch) {
                continue;
            }
            if superseded || !is_ours(&state, volume, epoch, instance) {
                // Fail the engine before logging, because its users are waiting.
                if attacher.attachments.fail(volume, epoch, "superseded by a later epoch") {
                    attacher.data.fail_engine(volume);
                    let message = "superseded: all I/O fails until it is detached";
                    node.events.local(
                        EventKind::AttachmentFailed,
                        Some(volume),
                        Some(epoch),
                        message,
                    );
                }
                continue;
            }
            let Some(record) = state.volumes.get(&volume) else { continue };
            let mut members = members(&state, record, node.config.node);
            // The engine's own view of the ISR is more current.
            for member in &mut members {
                member.in_isr = false;
            }
            let update = (epoch, members, record.limits);
            if sent.get(&volume) != Some(&update) {
                attacher.data.set_members(volume, update.1.clone());
                limits::apply(&attacher, record);
                sent.insert(volume, update);
            }
        }
        tokio::select! {
            biased;
            changed = status.changed() => if changed.is_err() {
                return;
            },
            () = attacher.attachments.switched.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attach::attachments::Local;

    /// A new attachment begins between reading the attachments and reading the state.
    #[test]
    fn attachment_is_never_checked_against_an_older_state() {
        let volume = VolumeId::default();
        let epoch = Epoch(1);
        let instance = EngineInstance(uuid::Uuid::from_u128(1));
        let attachments = Attachments::default();
        let state = || {
            let local = Local { epoch, instance, device: None, failed: None, standby: None };
            attachments.inner().insert(volume, local);
            Arc::new(State::default())
        };
        let (locals, old) = observe(&attachments, state);
        assert!(locals.iter().all(|(id, epoch, instance)| is_ours(&old, *id, *epoch, *instance)));
        let (locals, _) = observe(&attachments, Arc::default);
        assert_eq!(locals, [(volume, epoch, instance)]);
    }
}
