//! Decides what to do, as a pure function of the observed state, the controller's memory, and the
//! time.

use super::blocked::{Blocked, Permanent, Waiting};
use super::observe::{Observed, is_fenced, is_unsealed, migration_target};
use super::removal::Gone;
use super::{HYSTERESIS, STANDBY_DELAY};
use client::api::{Volume, VolumeState};
use core::time::Duration;
use k8s::{
    Backing, Claims, EventSpec, EventTarget, FENCED_TAINT, Phase, PodId, PodView, Reclaim, is_up,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::ErrorCode;

mod down_node;
mod evict;
mod need;
mod pools;
mod shares;
mod taint;
#[cfg(test)]
mod tests;

pub use need::Need;

/// A condition that may clear by itself is reported in an Event only after this delay.
const EVENT_DELAY: Duration = Duration::from_secs(10);

/// An action for the controller to execute. The variants are in execution order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Keep new pods off the node. If this fails, the node's pods are not deleted, because their
    /// replacements might be scheduled on the same node.
    Taint { node: String },
    /// Fence the attachment with this epoch, because its pod is going to be moved off `node`.
    Fence { node: String, volume: String, epoch: u64 },
    /// Fence the session that `node` has with a shared volume, which releases its locks.
    FenceClient { node: String, volume: String, session: u64 },
    /// Abort a live migration to `node`, whose ID is `target`, so that it can never take the volume.
    AbortMigration { node: String, volume: String, target: u64 },
    /// Gracefully delete a pod without volumes on a down node, so that its Deployment replaces it.
    Evict { node: String, pod: PodId, need: Need },
    /// Delete a pod, so that its controller recreates it.
    Delete(Move),
    /// Allow new pods on the node again.
    Untaint { node: String },
    /// Permanently remove the node with this ID from the Holdfast cluster.
    RemoveNode { node: u64 },
    /// Restore a volume's reclaim policy.
    Reclaim(Reclaim),
    /// Emit a Kubernetes Event.
    Emit(EventSpec),
}

/// A pod to delete, with the facts that make the deletion safe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub pod: PodId,
    /// Name of the pod's node.
    pub node: String,
    /// Holdfast's ID of that node.
    pub node_id: u64,
    /// How long this instance has seen the node as down. `None` if the node is up and the pod's
    /// mount is dead.
    pub down_for: Option<Duration>,
    /// The pod's volumes, all safe to use elsewhere. If the node is up, only those that the pod can
    /// no longer use.
    pub volumes: Vec<MovedVolume>,
    /// The pod still has a volume attached, so it must terminate gracefully before its replacement
    /// starts.
    pub holds: bool,
}

/// A volume of a pod that is moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovedVolume {
    pub volume: String,
    /// Name and UID of the claim.
    pub claim: (String, String),
    pub epoch: u64,
    /// Name of the node whose replica was sealed; empty if the volume is not, or no longer, fenced.
    pub sealed_by: String,
    /// How long this instance has seen the volume as fenced.
    pub fenced_for: Option<Duration>,
    /// If the node is up and all of the pod's I/O to the volume fails, the reason.
    pub dead: Option<String>,
}

/// A fence of a volume, as this instance observed it.
#[derive(Clone, Debug)]
struct Fence {
    node: String,
    epoch: u64,
    at: Duration,
    /// No pod is moved for this fence before this time, because the previous fence was too recent
    /// (hysteresis).
    not_before: Duration,
    /// The volume has not been attached to the node since, so a pod that runs there has a dead
    /// mount.
    stranding: bool,
}

/// The pods that were deleted for one fence of a volume.
#[derive(Clone, Debug, Default)]
struct Moves {
    epoch: u64,
    pods: BTreeSet<String>,
    /// When pods were last deleted, and when further pods may be. The back-off is needed because a
    /// toleration or a `nodeName` can put each replacement on the same node again.
    at: Duration,
    next: Duration,
    times: u32,
}

/// An action or Event that is waiting for its delay.
#[derive(Debug)]
struct Pending {
    since: Duration,
    /// Whether the Event has been emitted. It stays false for an action.
    emitted: bool,
}

/// State kept between rounds. It is empty at startup, so nodes that are already down and existing
/// fences count as new.
#[derive(Debug, Default)]
pub struct Memory {
    down_since: BTreeMap<String, Duration>,
    /// The UIDs of the pods that each down node had when it was first looked at.
    first_pods: BTreeMap<String, BTreeSet<String>>,
    attached_nodes: BTreeMap<String, (String, u64)>,
    fences: BTreeMap<String, Fence>,
    /// When the only node that is up last failed to reach Kubernetes as well.
    isolated_at: Option<Duration>,
    /// By volume and node, because the pods of a shared volume leave each node independently.
    moves: BTreeMap<String, BTreeMap<String, Moves>>,
    /// The volumes that have clients.
    shares: BTreeSet<String>,
    gone: Gone,
    /// The claims of the last round, and the reclaim policies that they ask for, with their volumes.
    claims: Arc<Claims>,
    reclaims: Vec<(String, Reclaim)>,
    /// The pending actions and Events, by their description.
    pending: BTreeMap<String, Pending>,
}

impl Memory {
    /// Nodes that are down and absent from Kubernetes are removed after `gone_after`.
    pub fn new(gone_after: Duration) -> Self {
        Self { gone: Gone::after(gone_after), ..Self::default() }
    }

    /// The nodes whose pods the next round needs.
    pub fn of_interest(&self, observed: &Observed) -> BTreeSet<String> {
        let down = observed.down_nodes().cloned();
        let stranding = self.fences.values().filter(|f| f.stranding).map(|f| f.node.clone());
        let fenced = self
            .fences
            .keys()
            .filter_map(|id| observed.volume(id))
            .filter(|v| is_fenced(v))
            .map(|v| v.fenced_node_name.clone());
        let dead = observed.dead.iter().filter(|(_, mounts)| !mounts.is_empty());
        let dead = dead.map(|(name, _)| name.clone());
        let all = down.chain(stranding).chain(fenced).chain(dead);
        all.filter(|name| !name.is_empty()).collect()
    }

    /// Whether a node went down or a volume was fenced within the last `span`.
    pub fn has_recent_failure(&self, span: Duration, now: Duration) -> bool {
        let times = self.down_since.values().chain(self.fences.values().map(|fence| &fence.at));
        times.into_iter().any(|at| now < *at + span)
    }

    /// Updates the memory from the cluster's state. Runs before any decision.
    fn learn(&mut self, observed: &Observed, now: Duration) {
        let down: BTreeSet<_> = observed.down_nodes().collect();
        self.down_since.retain(|name, _| down.contains(name));
        self.first_pods.retain(|name, _| down.contains(name));
        let alone = observed.cluster.nodes.iter().filter(|node| is_up(node)).count() == 1;
        if alone && self.down_since.keys().any(|name| !observed.pods.contains_key(name)) {
            self.isolated_at = Some(now);
        }
        for name in observed.down_nodes() {
            self.down_since.entry(name.clone()).or_insert(now);
            if let Some(pods) = observed.pods.get(name) {
                let uids = || pods.iter().map(|pod| pod.id.uid.clone()).collect();
                self.first_pods.entry(name.clone()).or_insert_with(uids);
            }
        }
        if !Arc::ptr_eq(&self.claims, &observed.claims) {
            self.claims = Arc::clone(&observed.claims);
            let reclaims =
                self.claims.values().filter_map(|claim| match (&claim.backing, &claim.reclaim) {
                    (Backing::Holdfast(id), Some(reclaim)) => Some((id.clone(), reclaim.clone())),
                    _ => None,
                });
            self.reclaims = reclaims.collect();
        }
        let changed: BTreeSet<String> = match &observed.changed {
            Some(changed) => changed.iter().cloned().collect(),
            None => observed.volumes.keys().chain(self.attached_nodes.keys()).cloned().collect(),
        };
        for id in &changed {
            self.shares.remove(id);
            let Some(volume) = observed.volume(id) else {
                self.attached_nodes.remove(id);
                self.fences.remove(id);
                self.moves.remove(id);
                continue;
            };
            if !volume.share_clients().is_empty() {
                self.shares.insert(id.clone());
            }
            let attached_node = &volume.attached_node_name;
            let before =
                self.attached_nodes.insert(id.clone(), (attached_node.clone(), volume.epoch));
            // If the volume was fenced, sealed and attached elsewhere between two rounds, only the
            // change of the attached node shows the fence.
            let fence = match before {
                _ if is_fenced(volume) => Some((volume.fenced_node_name.clone(), volume.epoch)),
                Some((node, epoch))
                    if node != *attached_node && self.down_since.contains_key(&node) =>
                {
                    Some((node, epoch + 1))
                }
                _ => None,
            };
            let known = self.fences.get(id);
            if let Some((node, epoch)) = fence
                && known.is_none_or(|fence| fence.epoch < epoch)
            {
                let not_before = known.map_or(now, |fence| (fence.at + HYSTERESIS).max(now));
                let fence = Fence { node, epoch, at: now, not_before, stranding: true };
                self.fences.insert(id.clone(), fence);
            }
            if let Some(fence) = self.fences.get_mut(id)
                && fence.node == *attached_node
                && volume.epoch > fence.epoch
            {
                fence.stranding = false;
            }
        }
    }

    /// Stops tracking dead mounts on nodes that are up and have none left.
    fn forget(&mut self, observed: &Observed, stranded: &BTreeSet<String>, now: Duration) {
        let down = &self.down_since;
        for (id, fence) in self.fences.iter_mut().filter(|(_, fence)| fence.stranding) {
            let looked = observed.pods.contains_key(&fence.node);
            let over = now >= fence.at + HYSTERESIS && !down.contains_key(&fence.node);
            let fenced = observed.volume(id).is_some_and(is_fenced);
            if over && looked && !fenced && !stranded.contains(id) {
                fence.stranding = false;
            }
        }
    }

    /// Since when `what` has been pending. It must be called in every round, or the entry is
    /// dropped.
    fn since(&mut self, round: &mut BTreeSet<String>, what: &str, now: Duration) -> Duration {
        round.insert(what.to_owned());
        let new = Pending { since: now, emitted: false };
        self.pending.entry(what.to_owned()).or_insert(new).since
    }
}

/// The state of one call to [`decide`].
struct Round<'a> {
    observed: &'a Observed,
    memory: &'a mut Memory,
    now: Duration,
    /// How long an action must have been pending before this instance executes it.
    delay: Duration,
    pending: BTreeSet<String>,
    actions: Vec<Action>,
}

impl Round<'_> {
    fn due(&mut self, what: &str) -> bool {
        let since = self.memory.since(&mut self.pending, what, self.now);
        self.now >= since + self.delay
    }

    /// The fence and the deletion share one timer, so that a standby instance waits only once.
    fn move_is_due(&mut self, pod: &PodView) -> bool {
        self.due(&format!("move {}", pod.id.uid))
    }

    /// Emits an Event once its condition has lasted for `grace`. It is emitted again only if the
    /// condition clears in between.
    fn emit(&mut self, subject: EventTarget, reason: &'static str, text: String, grace: Duration) {
        let key = format!("emit {subject} {reason} {text}");
        let since = self.memory.since(&mut self.pending, &key, self.now);
        if let Some(pending) = self.memory.pending.get_mut(&key)
            && !pending.emitted
            && self.now >= since + grace + self.delay
        {
            pending.emitted = true;
            self.actions.push(Action::Emit(EventSpec {
                subject,
                reason: reason.into(),
                text,
                warning: true,
            }));
        }
    }

    /// Returns the Holdfast volumes of `pod` if all of them have left `node`, or `None` if it has
    /// none. On a node that is not down, returns those that have left, and whether the pod still
    /// has another one attached.
    fn volumes(
        &self,
        pod: &PodView,
        node: &str,
    ) -> Option<Result<(Vec<MovedVolume>, bool), Blocked>> {
        let mut volumes = Vec::new();
        let mut holds = false;
        let mut unknown = None;
        let mut wait = None;
        for name in &pod.claims {
            let key = (pod.id.namespace.clone(), name.clone());
            let Some(claim) = self.observed.claims.get(&key) else {
                unknown = Some(Waiting::Claim(name.clone()));
                continue;
            };
            let Backing::Holdfast(id) = &claim.backing else { continue };
            let dead = self.observed.dead_for(&pod.id, id, node);
            match self.released_volume(id, node, dead.is_some()) {
                // One dead volume is enough to recreate the pod. Its other volumes cannot be
                // attached elsewhere until it has terminated.
                Err(Waiting::StillAttached(_) | Waiting::StillClient(_))
                    if !self.memory.down_since.contains_key(node) =>
                {
                    holds = true
                }
                Err(why) => wait = Some(why),
                Ok(volume) => {
                    let fence = self.memory.fences.get(id).filter(|fence| fence.node == node);
                    let was_fenced = fence.is_some_and(|fence| fence.stranding);
                    if dead.is_some() && !was_fenced {
                        // The volume was not fenced, so the pod terminates gracefully.
                        holds = true;
                    }
                    volumes.push(MovedVolume {
                        volume: id.clone(),
                        claim: (name.clone(), claim.uid.clone()),
                        epoch: volume.epoch,
                        sealed_by: volume.fence_sealed_by_node.clone(),
                        fenced_for: fence.map(|fence| self.now.saturating_sub(fence.at)),
                        dead: dead.map(str::to_owned),
                    });
                }
            }
        }
        if volumes.is_empty() && wait.is_none() {
            return None;
        }
        Some(match wait.or(unknown) {
            Some(why) => Err(Blocked::Wait(why)),
            None => Ok((volumes, holds)),
        })
    }

    /// Returns the volume if a pod on `node` can no longer read or write it and a pod elsewhere
    /// could (R7, R35). `dead` means that all of the pod's I/O to it fails.
    fn released_volume(&self, id: &str, node: &str, dead: bool) -> Result<&Volume, Waiting> {
        let known = |volume: &&Volume| volume.state() != VolumeState::Unspecified;
        let Some(volume) = self.observed.volume(id).filter(known) else {
            return Err(Waiting::Unknown(id.to_owned()));
        };
        if self.observed.may_be_client(volume, node) && !dead {
            return Err(Waiting::StillClient(id.to_owned()));
        }
        let has_device =
            volume.attached_node_name == node || migration_target(volume, node).is_some();
        if has_device && !dead {
            return Err(Waiting::StillAttached(id.to_owned()));
        }
        if !self.observed.has_live_replica(volume) {
            return Err(Waiting::NoLiveReplica(id.to_owned()));
        }
        if is_unsealed(volume) {
            return Err(Waiting::Unsealed(id.to_owned(), volume.epoch));
        }
        Ok(volume)
    }

    /// Decides whether to delete a pod on `node`. `None` if the pod does not concern this
    /// controller.
    fn verdict(&self, pod: &PodView, node: &str, forced: bool) -> Option<Result<Move, Blocked>> {
        if pod.force_deleted || (pod.phase == Phase::Ended && !pod.terminating) {
            return None;
        }
        let volumes = self.volumes(pod, node)?;
        let kept = match pod.controller.as_deref() {
            _ if pod.opted_out => Some(Permanent::OptedOut),
            None => Some(Permanent::NoController),
            Some("Node") => Some(Permanent::Bound("Node".to_owned())),
            // A DaemonSet would recreate the pod on the same node, which is useless while that is
            // down.
            Some("DaemonSet") if self.memory.down_since.contains_key(node) => {
                Some(Permanent::Bound("DaemonSet".to_owned()))
            }
            Some(_) => None,
        };
        if let Some(kept) = kept {
            return Some(Err(Blocked::Never(kept)));
        }
        let (volumes, holds) = match volumes {
            Ok(found) => found,
            Err(why) => return Some(Err(why)),
        };
        let early = |moved: &&MovedVolume| {
            self.memory.fences.get(&moved.volume).is_some_and(|f| self.now < f.not_before)
        };
        if !forced && let Some(early) = volumes.iter().find(early) {
            return Some(Err(Blocked::Wait(Waiting::Hysteresis(early.volume.clone()))));
        }
        let down_for = self.memory.down_since.get(node).map(|at| self.now.saturating_sub(*at));
        let nodes = &self.observed.cluster.nodes;
        let node_id = nodes.iter().find(|known| known.name == node).map_or(0, |known| known.node);
        let pod = pod.id.clone();
        let node = node.to_owned();
        Some(Ok(Move { pod, node, node_id, down_for, volumes, holds }))
    }

    /// Turns a verdict into an action. The pod is deleted only if `allowed`, but its delay runs
    /// regardless.
    fn moved(&mut self, pod: &PodView, node: &str, verdict: Result<Move, Blocked>, allowed: bool) {
        match verdict {
            Ok(moved) => {
                if self.move_is_due(pod) && allowed {
                    if self.backoff_allows(&moved) {
                        self.actions.push(Action::Delete(moved));
                    } else {
                        let text = format!(
                            "recreated on node {node} again, which is down; check whether the pod tolerates the taint {FENCED_TAINT} or sets nodeName"
                        );
                        self.emit(
                            EventTarget::Pod(pod.id.clone()),
                            ErrorCode::FailoverBlocked.name(),
                            text,
                            EVENT_DELAY,
                        );
                    }
                }
            }
            Err(why) => {
                let grace = match &why {
                    Blocked::Wait(
                        Waiting::Hysteresis(_) | Waiting::Delay(_) | Waiting::NoLiveReplica(_),
                    )
                    | Blocked::Never(_) => Duration::ZERO,
                    Blocked::Wait(_) => EVENT_DELAY,
                };
                let text = format!("not moved from node {node}, which is down: {why}");
                self.emit(
                    EventTarget::Pod(pod.id.clone()),
                    ErrorCode::FailoverBlocked.name(),
                    text,
                    grace,
                );
            }
        }
    }

    /// Applies exponential back-off to successive pods that use the same volume. Returns whether
    /// this one may be deleted now.
    fn backoff_allows(&mut self, moved: &Move) -> bool {
        let Some(MovedVolume { volume, epoch, .. }) = moved.volumes.first() else { return true };
        let by_node = self.memory.moves.entry(volume.clone()).or_default();
        let moves = by_node.entry(moved.node.clone()).or_default();
        if moves.epoch != *epoch {
            *moves = Moves { epoch: *epoch, ..Moves::default() };
        }
        if moves.pods.contains(&moved.pod.uid) {
            return true;
        }
        // The pods that are deleted in one round count as one attempt.
        let is_new_attempt = moves.at != self.now || moves.times == 0;
        if is_new_attempt {
            if self.now < moves.next {
                return false;
            }
            let pause = Duration::from_secs(1 << moves.times.min(6));
            moves.at = self.now;
            moves.next = self.now + pause;
            moves.times += 1;
        }
        moves.pods.insert(moved.pod.uid.clone())
    }

    /// Handles a node that is up. Pods that kept running while it was down, or whose device failed,
    /// have dead mounts. Returns their volumes.
    fn handle_up_node(&mut self, name: &str) -> BTreeSet<String> {
        let mut stranded = BTreeSet::new();
        let pods = self.observed.workloads(name);
        for pod in pods.iter().filter(|pod| pod.phase == Phase::Running && !pod.terminating) {
            let moved = match self.verdict(pod, name, false) {
                None => continue,
                Some(Err(why)) => {
                    self.report_dead_mount(pod, name, &why);
                    continue;
                }
                Some(Ok(moved)) => moved,
            };
            let dead = |moved: &&MovedVolume| {
                let fence = self.memory.fences.get(&moved.volume);
                moved.dead.is_some()
                    || fence.is_some_and(|fence| fence.node == name && fence.stranding)
            };
            let dead: Vec<String> =
                moved.volumes.iter().filter(dead).map(|moved| moved.volume.clone()).collect();
            if dead.is_empty() {
                continue;
            }
            stranded.extend(dead);
            if self.observed.too_many_down().is_none() {
                self.moved(pod, name, Ok(moved), true);
            }
        }
        stranded
    }

    /// Restores the reclaim policies that `holdfast uninstall` changed on volumes of an earlier
    /// installation.
    fn restore_policies(&mut self) {
        for (id, reclaim) in self.memory.reclaims.clone() {
            if self.observed.volume(&id).is_some()
                && self.due(&format!("reclaim {}", reclaim.volume))
            {
                self.actions.push(Action::Reclaim(reclaim));
            }
        }
    }

    /// Emits an Event for a pod that has a dead mount but is not recreated.
    fn report_dead_mount(&mut self, pod: &PodView, name: &str, why: &Blocked) {
        let observed = self.observed;
        let dead = observed.dead.get(name).map(Vec::as_slice).unwrap_or_default();
        let Some(dead) = dead.iter().find(|dead| observed.is_mount_of(dead, &pod.id, name)) else {
            return;
        };
        let grace = if matches!(why, Blocked::Never(_)) { Duration::ZERO } else { EVENT_DELAY };
        let volume = &dead.volume_id;
        let reason = &dead.reason;
        let backing = Backing::Holdfast(volume.clone());
        let of = |claim: &&String| {
            let key = (pod.id.namespace.clone(), (*claim).clone());
            observed.claims.get(&key).is_some_and(|claim| claim.backing == backing)
        };
        let claim = pod.claims.iter().find(of).map_or("", String::as_str);
        let text = format!(
            "all I/O to volume {volume} of claim {claim} fails ({reason}), and the pod is not recreated: {why}; \
             delete the pod"
        );
        self.emit(EventTarget::Pod(pod.id.clone()), ErrorCode::VolumeDead.name(), text, grace);
    }
}

/// Returns the actions for this round. An action is repeated until its effect is observed.
pub fn decide(observed: &Observed, memory: &mut Memory, now: Duration) -> Vec<Action> {
    memory.learn(observed, now);
    let delay = if observed.is_on_leader_node() { Duration::ZERO } else { STANDBY_DELAY };
    let pending = BTreeSet::new();
    let actions = Vec::new();
    let mut round = Round { observed, memory, now, delay, pending, actions };
    let mut stranded = BTreeSet::new();
    for name in observed.down_nodes() {
        round.handle_down_node(name);
    }
    for node in observed.cluster.nodes.iter().filter(|node| is_up(node)) {
        let name = node.name.as_str();
        stranded.extend(round.handle_up_node(name));
        let Some(view) = observed.nodes.get(name) else { continue };
        if view.fenced {
            round.untaint_if_clean(name);
        }
        if view.out_of_service {
            let text =
                "the node is marked out-of-service, but it is up in Holdfast: no pod is moved";
            let subject = EventTarget::node(name, view);
            round.emit(subject, ErrorCode::FailoverRefused.name(), text.to_owned(), Duration::ZERO);
        }
    }
    round.report_pools();
    round.restore_policies();
    let Round { pending, mut actions, .. } = round;
    let gone = memory.gone.look(observed, now);
    actions.extend(gone.into_iter().map(|node| Action::RemoveNode { node }));
    memory.pending.retain(|what, _| pending.contains(what));
    memory.forget(observed, &stranded, now);
    // Taints come first, so that a deleted pod's replacement is not scheduled on the same node.
    actions.sort_by_key(|action| match action {
        Action::Taint { .. } => 0,
        Action::Fence { .. } | Action::FenceClient { .. } | Action::AbortMigration { .. } => 1,
        Action::Evict { .. } => 2,
        Action::Delete(_) => 3,
        Action::Untaint { .. } => 4,
        Action::RemoveNode { .. } => 5,
        Action::Reclaim(_) => 6,
        Action::Emit(_) => 7,
    });
    actions
}
