//! Decides which pods leave a node that is down.
//!
//! A fence cannot be undone: it turns the pod's pause into a crash. Everything that could keep the
//! pod from moving is therefore checked before the first of its volumes is fenced.

use super::shares::has_lost_session;
use super::{Action, Round};
use crate::HYSTERESIS;
use crate::blocked::{Blocked, Permanent, Waiting};
use crate::observe::{migration_target, session_of};
use client::api::{Volume, VolumeState};
use core::time::Duration;
use k8s::{Backing, EventTarget, PodView};
use types::{ErrorCode, Timeouts};

impl<'a> Round<'a> {
    pub(super) fn handle_down_node(&mut self, name: &str) {
        let observed = self.observed;
        let view = observed.nodes.get(name).cloned().unwrap_or_default();
        let forced = view.out_of_service;
        if !forced && let Some((down, all)) = observed.too_many_down() {
            let text = format!(
                "{down} of {all} nodes are down: no pod is moved until fewer than half are"
            );
            let subject = EventTarget::node(name, &view);
            return self.emit(subject, ErrorCode::FailoverRefused.name(), text, Duration::ZERO);
        }
        let tainted = self.taint(name);
        self.evict_shared_services(name, tainted);
        for pod in &observed.workloads(name) {
            if let Some(error) = &pod.decode_error {
                let text = format!(
                    "node {name} is down, but this pod cannot be decoded and is not moved: {error}"
                );
                let subject = EventTarget::Pod(pod.id.clone());
                self.emit(subject, ErrorCode::FailoverBlocked.name(), text, Duration::ZERO);
                continue;
            }
            let Some(mut verdict) = self.verdict(pod, name, forced) else { continue };
            if !matches!(verdict, Err(Blocked::Never(_))) {
                match self.volumes_to_fence(pod, name, forced) {
                    Ok(volumes) if self.move_is_due(pod) && tainted => {
                        for volume in volumes {
                            self.fence(volume, name);
                        }
                        self.evict_operator_of(pod);
                    }
                    Ok(_) => {}
                    Err(why) => verdict = Err(why),
                }
            }
            self.moved(pod, name, verdict, tainted);
        }
        for volume in self.abandoned_shares(name) {
            if self.due(&format!("fence {} on {name}", volume.volume_id)) && tainted {
                self.fence(volume, name);
            }
        }
    }

    /// Takes `volume` away from node `name`. The fence of a session includes the attachment if that
    /// node is the server, and leaves any other server alone.
    fn fence(&mut self, volume: &Volume, name: &str) {
        let node = name.to_owned();
        let id = volume.volume_id.clone();
        // A target that has begun to attach must be fenced first.
        if volume.attached_node_name != name
            && let Some(target) = migration_target(volume, name)
        {
            return self.push_once(Action::AbortMigration { node, volume: id, target });
        }
        self.push_once(match session_of(volume, name) {
            Some(session) => Action::FenceClient { node, volume: id, session },
            None => Action::Fence { node, volume: id, epoch: volume.epoch },
        });
    }

    pub(super) fn push_once(&mut self, action: Action) {
        if self.pending.insert(format!("{action:?}")) {
            self.actions.push(action);
        }
    }

    /// If `pod` is to be moved now, those of its volumes that `node` can still use.
    /// `forced` means that an administrator has declared the node as out of service.
    fn volumes_to_fence(
        &self,
        pod: &PodView,
        node: &str,
        forced: bool,
    ) -> Result<Vec<&'a Volume>, Blocked> {
        let mut volumes = self.available_volumes(pod).map_err(Blocked::Wait)?;
        let last_fence = |volume: &&Volume| self.memory.fences.get(&volume.volume_id);
        // A pod that has lost a volume, or is being deleted, gains nothing if its node returns.
        let crashed = volumes
            .iter()
            .filter_map(last_fence)
            .any(|fence| fence.node == node && fence.stranding)
            || volumes.iter().any(|volume| has_lost_session(pod, volume, node));
        if !forced && !crashed && !pod.terminating {
            self.check_waits_for_node(pod, node)?;
        }
        volumes.retain(|volume| {
            volume.attached_node_name == node
                || session_of(volume, node).is_some()
                || migration_target(volume, node).is_some()
        });
        let recent = |volume: &&&Volume| {
            volume.attached_node_name == node
                && last_fence(volume).is_some_and(|fence| self.now < fence.at + HYSTERESIS)
        };
        if !forced && let Some(volume) = volumes.iter().find(recent) {
            return Err(Blocked::Wait(Waiting::Hysteresis(volume.volume_id.clone())));
        }
        Ok(volumes)
    }

    /// The pod's Holdfast volumes, if another node could attach all of them.
    fn available_volumes(&self, pod: &PodView) -> Result<Vec<&'a Volume>, Waiting> {
        let observed = self.observed;
        let mut volumes = Vec::new();
        for name in &pod.claims {
            let claim = observed.claims.get(&(pod.id.namespace.clone(), name.clone()));
            let claim = claim.ok_or_else(|| Waiting::Claim(name.clone()))?;
            let Backing::Holdfast(id) = &claim.backing else { continue };
            let volume =
                observed.volume(id).filter(|volume| volume.state() != VolumeState::Unspecified);
            let volume = volume.ok_or_else(|| Waiting::Unknown(id.clone()))?;
            if !observed.has_live_replica(volume) {
                return Err(Waiting::NoLiveReplica(format!("{id} (claim {name})")));
            }
            volumes.push(volume);
        }
        Ok(volumes)
    }

    /// Fails if the pod is better off waiting for `node`.
    fn check_waits_for_node(&self, pod: &PodView, node: &str) -> Result<(), Blocked> {
        let claims = &self.observed.claims;
        if let Some(why) = pod.tied_to(node, &self.observed.nodes, claims) {
            return Err(Blocked::Never(Permanent::Tied(why)));
        }
        let of_volumes = pod.bound(claims).map(|claim| claim.volume.failover_delay).max();
        let delay = pod.failover_delay.or(of_volumes).unwrap_or_default();
        if self.memory.down_since.get(node).is_some_and(|since| self.now < *since + delay) {
            return Err(Blocked::Wait(Waiting::Delay(delay)));
        }
        // A single voter keeps its quorum while the switch reboots, and marks all others as down.
        if self.memory.isolated_at.is_some_and(|at| self.now < at + Timeouts::DEFAULT.reconnect) {
            return Err(Blocked::Wait(Waiting::Reconnect));
        }
        Ok(())
    }
}
