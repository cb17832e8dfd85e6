//! Applies the commands for attachments, fences and the ISR. They determine which node may write,
//! to which replicas, and under which epoch.

use super::change::{Change, OK, find, find_at};
use super::refusals::{isr_changed, not_live, wrong_state};
use crate::event::EventKind;
use crate::migration::Migration;
use crate::node::NodeStatus;
use crate::outcome::{Done, NotGrown, Outcome, Refused};
use crate::state::{Attachment, Lifecycle, Replica, ReplicaState, State, Volume};
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{EngineInstance, Epoch, InSync, IsrVersion, NodeId, ReplicaId, VolumeId};

/// The parameters of `BeginAttach`.
pub(super) struct Spec {
    pub node: NodeId,
    pub instance: EngineInstance,
    pub expected: Epoch,
    pub internal: bool,
}

fn not_eligible(found: &Volume, replica: ReplicaId, reason: &str) -> Refused {
    Refused::NotEligible { volume: found.volume, replica, reason: reason.into() }
}

fn granted(found: &Volume) -> Outcome {
    Ok(Done::Epoch { epoch: found.epoch, clean: found.clean })
}

/// These fields also decide who may attach. `migration.rs` has their rules.
impl Volume {
    pub(super) fn set_migratable(&mut self, migratable: bool) {
        self.migratable = migratable;
    }

    pub(super) fn set_migration(&mut self, migration: Option<Migration>) {
        self.migration = migration;
    }
}

impl Change {
    pub(super) fn begin_attach(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        spec: &Spec,
    ) -> Outcome {
        let Spec { node, instance, expected, internal } = *spec;
        let found = find(state, volume)?;
        if found.attachment == (Attachment::Attaching { node, instance })
            && found.epoch == expected.next()
        {
            return granted(found);
        }
        match state.nodes.get(&node).map(|n| n.status) {
            None => return Err(Refused::NoNode { node }),
            Some(NodeStatus::Unknown) => return Err(Refused::NotRegistered { node }),
            Some(NodeStatus::Down) => return Err(Refused::NodeIsDown { node }),
            Some(NodeStatus::Up) => {}
        }
        match found.lifecycle {
            Lifecycle::Live if internal || found.reverting_to().is_none() => {}
            Lifecycle::Populating | Lifecycle::SnapshotsOnly if internal => {}
            _ => return Err(not_live(found)),
        }
        // Only a client may become the server (R35).
        if !internal
            && found.user() != Some(node)
            && found.share.session_of(node).is_none()
            && let Some((_, client)) = found.share.active().next()
        {
            return Err(Refused::HasClients { volume, node: client });
        }
        match found.attachment {
            Attachment::Attaching { node: attached, .. }
            | Attachment::Attached { node: attached, .. }
                if attached != node =>
            {
                return Err(if state.is_down(attached) {
                    Refused::NeedsFence { volume, node: attached }
                } else if found.internal {
                    Refused::AttachedInternally { volume, node: attached }
                } else {
                    Refused::AttachedTo { volume, node: attached }
                });
            }
            // An internal attach never displaces a user, not even on the same node: the user's
            // device may outlive its engine (R14).
            Attachment::Attaching { .. } | Attachment::Attached { .. }
                if internal && !found.internal =>
            {
                return Err(Refused::AttachedTo { volume, node });
            }
            Attachment::Fenced { sealed: None, .. } => {
                return Err(Refused::NeedsSeal { volume, epoch: found.epoch });
            }
            _ if found.unconfirmed => {
                return Err(Refused::NeedsSeal { volume, epoch: found.epoch });
            }
            _ => {}
        }
        if found.epoch != expected {
            return Err(Refused::Superseded { volume, current: found.epoch });
        }
        if !internal {
            self.admit_user(state, volume, node, instance)?;
        }
        let found = self.volume(state, volume)?;
        found.epoch = found.epoch.next();
        found.attachment = Attachment::Attaching { node, instance };
        found.internal = internal;
        if !internal {
            found.last_written = found.epoch;
        }
        let outcome = granted(found);
        let about = Some((volume, found.epoch));
        let purpose = if internal { ", without a device" } else { "" };
        let message = format!("epoch {} granted{purpose}", found.epoch);
        self.event(state, EventKind::Attaching, about, Some(node), message);
        outcome
    }

    pub(super) fn activate(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        instance: EngineInstance,
        isr: &[InSync],
        isr_version: IsrVersion,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        if found.attachment.instance() != Some(instance) {
            return Err(Refused::Superseded { volume, current: found.epoch });
        }
        let new_isr: BTreeSet<ReplicaId> = isr.iter().map(|member| member.replica).collect();
        let Attachment::Attaching { node, .. } = found.attachment else {
            // A duplicate: the proposer missed the first answer, so no I/O has run yet.
            if found.isr == new_isr && found.isr_version == isr_version.next() {
                return Ok(isr_of(found));
            }
            return Err(wrong_state(found, "attaching"));
        };
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        if new_isr.is_empty() {
            return Err(Refused::EmptyIsr { volume });
        }
        for id in &new_isr {
            if !found.isr.contains(id) {
                return Err(not_eligible(found, *id, "it is not in the committed ISR"));
            }
            if found.replicas.get(id).is_none_or(|r| r.state != ReplicaState::Ready) {
                return Err(not_eligible(found, *id, "it is not ready"));
            }
        }
        for member in isr {
            self.joins(state, volume, *member)?;
        }
        let found = self.volume(state, volume)?;
        let shrunk = found.isr.len() - new_isr.len();
        found.isr = new_isr;
        found.isr_version.0 += 1;
        found.attachment = Attachment::Attached { node, instance };
        // From the first write until a clean detach, the members may differ.
        found.clean = false;
        let done = isr_of(found);
        let members = found.isr.len();
        let about = Some((volume, epoch));
        let message = format!("attached with {members} in-sync replicas");
        self.event(state, EventKind::Attached, about, Some(node), message);
        if shrunk > 0 {
            let message =
                format!("{shrunk} replicas left the ISR during attach, {members} in sync");
            self.event(state, EventKind::IsrShrunk, about, Some(node), message);
        }
        self.end_absent_sessions(state, volume)?;
        self.switch_migration(state, volume)?;
        self.commit_expansion_if_done(state, volume);
        Ok(done)
    }

    pub(super) fn detach(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        instance: EngineInstance,
        clean: bool,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        if found.attachment == Attachment::Detached {
            return OK;
        }
        if found.attachment.instance() != Some(instance) {
            return Err(Refused::Superseded { volume, current: found.epoch });
        }
        let found = self.volume(state, volume)?;
        let node = found.attachment.attached_node();
        // An attachment that never became active wrote nothing, so a clean volume stays clean.
        if matches!(found.attachment, Attachment::Attached { .. }) {
            found.clean = clean;
        }
        found.attachment = Attachment::Detached;
        found.internal = false;
        let about = Some((volume, epoch));
        let message = if found.clean { "detached cleanly" } else { "detached uncleanly" };
        self.event(state, EventKind::Detached, about, node, message.into());
        OK
    }

    pub(super) fn fence(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        expected: Epoch,
    ) -> Outcome {
        let found = find(state, volume)?;
        if matches!(found.attachment, Attachment::Fenced { .. }) && found.epoch == expected.next() {
            return granted(found);
        }
        let found = find_at(state, volume, expected)?;
        let Some(attached) = found.attachment.attached_node() else {
            return Err(wrong_state(found, "attaching or attached"));
        };
        if !state.is_down(attached) {
            return Err(Refused::NotDown { node: attached });
        }
        let found = self.volume(state, volume)?;
        found.epoch = found.epoch.next();
        // `internal` stays, because the seal must know that the volume had no user.
        found.attachment = Attachment::Fenced { from: attached, sealed: None };
        let outcome = granted(found);
        let about = Some((volume, found.epoch));
        let message = format!("node {attached} is down and was fenced at epoch {}", found.epoch);
        self.event(state, EventKind::Fenced, about, Some(attached), message);
        outcome
    }

    pub(super) fn fence_sealed(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        replica: ReplicaId,
    ) -> Outcome {
        let found = find_at(state, volume, epoch)?;
        let attached = match found.attachment {
            Attachment::Fenced { sealed: Some(_), .. } => return OK,
            Attachment::Fenced { from: attached, sealed: None } => attached,
            _ => return Err(wrong_state(found, "fenced")),
        };
        if !found.isr.contains(&replica) {
            return Err(not_eligible(found, replica, "it is not in the ISR"));
        }
        let Some(entry) = found.replicas.get(&replica) else {
            return Err(Refused::NoReplica { replica });
        };
        if entry.state != ReplicaState::Ready {
            return Err(not_eligible(found, replica, "it is not ready"));
        }
        let node = entry.node;
        let found = self.volume(state, volume)?;
        // Without a user, no next attach would end the fence.
        let was_internal = core::mem::take(&mut found.internal);
        found.attachment = if found.is_deleted() || was_internal {
            Attachment::Detached
        } else {
            Attachment::Fenced { from: attached, sealed: Some(replica) }
        };
        if let Some(entry) = found.replicas.get_mut(&replica) {
            entry.sealed = epoch;
        }
        let about = Some((volume, epoch));
        let message = format!("replica {replica} sealed; node {attached} can no longer write");
        self.event(state, EventKind::Sealed, about, Some(node), message);
        OK
    }

    pub(super) fn shrink_isr(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        isr_version: IsrVersion,
        remove: &[ReplicaId],
    ) -> Outcome {
        let found = if planted(Bug::ShrinkStaleEpoch) {
            find(state, volume)?
        } else {
            find_at(state, volume, epoch)?
        };
        let Attachment::Attached { node, .. } = found.attachment else {
            return Err(wrong_state(found, "attached"));
        };
        let isr_version =
            if planted(Bug::ShrinkStaleEpoch) { found.isr_version } else { isr_version };
        if found.isr_version == isr_version.next()
            && !remove.is_empty()
            && remove.iter().all(|id| !found.isr.contains(id))
        {
            return Ok(isr_of(found));
        }
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        if let Some(id) = remove.iter().find(|id| !found.isr.contains(id)) {
            return Err(not_eligible(found, *id, "it is not in the ISR"));
        }
        let rest: BTreeSet<ReplicaId> =
            found.isr.iter().copied().filter(|id| !remove.contains(id)).collect();
        if rest.is_empty() {
            return Err(Refused::EmptyIsr { volume });
        }
        // The engine may not know yet that the remaining members have failed permanently.
        let ready = |id: &ReplicaId| {
            found.replicas.get(id).is_some_and(|replica| replica.state == ReplicaState::Ready)
        };
        if let Some(last) = remove.iter().find(|id| ready(id))
            && !rest.iter().any(ready)
        {
            return Err(not_eligible(found, *last, "all other ISR members have failed"));
        }
        let found = self.volume(state, volume)?;
        found.isr_version.0 += 1;
        found.isr = rest;
        let done = isr_of(found);
        if remove.is_empty() {
            // The member that was about to leave is back. The new version invalidates any earlier
            // shrink that is still in flight.
            return Ok(done);
        }

        let left: Vec<String> = remove.iter().map(ToString::to_string).collect();
        let message =
            format!("replica {} left the ISR, {} in sync", left.join(", "), found.isr.len());
        self.event(state, EventKind::IsrShrunk, Some((volume, epoch)), Some(node), message);
        self.commit_expansion_if_done(state, volume);
        Ok(done)
    }

    pub(super) fn grow_isr(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
        isr_version: IsrVersion,
        joining: InSync,
        met_damage: bool,
    ) -> Outcome {
        let add = joining.replica;
        let found = find_at(state, volume, epoch)?;
        let Attachment::Attached { node, .. } = found.attachment else {
            return Err(wrong_state(found, "attached"));
        };
        if found.isr_version == isr_version.next() && found.isr.contains(&add) {
            return Ok(isr_of(found));
        }
        if found.isr_version != isr_version && !planted(Bug::GrowStaleVersion) {
            return Err(isr_changed(found));
        }
        if found.isr.contains(&add) {
            let has_rebooted = found.replicas.get(&add).is_some_and(|r| r.boot != joining.boot);
            if !has_rebooted {
                return Err(not_eligible(found, add, "it is already in the ISR"));
            }
            let unchanged = isr_of(found);
            self.joins(state, volume, joining)?;
            return Ok(unchanged);
        }
        let Some(entry) = found.replicas.get(&add) else {
            return Err(Refused::NoReplica { replica: add });
        };
        // If a replaced replica comes back and races with its replacement, the first one to join is
        // kept (R27). A member whose node is down may still receive writes, but does not count here
        // because it is due to be replaced.
        let stays = |member: &Replica| !member.leaving && !state.is_unavailable(member);
        let counts = |id: &&ReplicaId| entry.leaving || found.replicas.get(*id).is_none_or(stays);
        let full = found.isr.iter().filter(counts).count() >= found.repl as usize;
        let why = if entry.state != ReplicaState::Ready {
            Some(NotGrown::NotReady)
        } else if entry.size < found.size {
            Some(NotGrown::TooSmall)
        } else if full && !state.protects(found, entry) {
            Some(NotGrown::IsrFull)
        } else {
            None
        };
        if let Some(why) = why {
            // The engine now continues without this replica, and the obstacle may disappear. The
            // new version ensures that a delayed duplicate of this command is then refused.
            let found = self.volume(state, volume)?;
            found.isr_version.0 += 1;
            return Ok(Done::NotGrown {
                isr_version: found.isr_version,
                isr: found.isr.clone(),
                why,
            });
        }
        if met_damage || state.needs_scrub_with(found, entry) {
            self.require_scrub(state, volume)?;
        }
        self.joins(state, volume, joining)?;
        let found = self.volume(state, volume)?;
        found.isr.insert(add);
        found.isr_version.0 += 1;
        let done = isr_of(found);
        let message = format!("replica {add} joined the ISR, {} in sync", found.isr.len());
        self.event(state, EventKind::IsrGrown, Some((volume, epoch)), Some(node), message);
        self.add_snapshot_replica(state, volume, add);
        Ok(done)
    }

    /// Records that a replica is in sync under `boot` and has sealed the current epoch; an engine
    /// only proposes sealed replicas (R2, R5). The boot id comes from the engine rather than from
    /// the node's record, because the node's report of a reboot may reach Raft before or after this
    /// command.
    fn joins(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        InSync { replica, boot }: InSync,
    ) -> Result<(), Refused> {
        let found = self.volume(state, volume)?;
        let epoch = found.epoch;
        if let Some(entry) = found.replicas.get_mut(&replica) {
            entry.boot = boot;
            entry.sealed = epoch;
        }
        Ok(())
    }
}

fn isr_of(found: &Volume) -> Done {
    Done::Isr { isr_version: found.isr_version, isr: found.isr.clone() }
}
