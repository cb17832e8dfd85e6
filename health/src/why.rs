//! Finds the root cause of a problem with a pod, claim, volume or node.
//!
//! The search follows the dependencies pod → claim → volume → node, and stops at the first
//! explanation. Current state takes precedence over Events, because Events outlive their causes:
//! they are consulted only for objects that are still waiting.

mod backups;
mod failover;
mod losses;
mod pending;
mod stuck;
mod tenant;
#[cfg(test)]
mod tests;
mod warnings;

pub(crate) use stuck::stuck_objects;
pub use stuck::{has_waiting_objects, waiting_namespaces};
pub use tenant::{namespace_in, why_as_tenant};

use crate::binding::handle;
use crate::cause::Cause;
use crate::condition::{Condition, Health};
use crate::finding::{Finding, abridged};
use crate::kubernetes::{
    DRIVER, Kubernetes, claims, class_name, has_own_label, has_terminated, is_fenced, node_name,
    pod_condition, pod_phase, volume_name,
};
use crate::observation::{Observation, in_sync, label, size};
use crate::table::{self, recognise};
use crate::{cluster, paths, roots};
use client::api::{NodeState, ReplicaState, TaskKind, Volume, VolumeState};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim as Claim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use resources::meta::{annotation, full_name, uid};
use serde::Serialize;
use types::ErrorCode;

/// The shortest prefix of a volume id that is accepted in place of the id.
const SHORT_ID: usize = 8;

/// Why a name could not be resolved.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No object has this name.
    #[error(
        "{0:?} is not a node, volume, pod, claim, schedule or known error; Kubernetes objects are \
        visible only through a kubeconfig, not through endpoints"
    )]
    Unknown(String),
    /// No object that a tenant can see has this name.
    #[error("{0:?} is not a pod or a claim of the namespace, or a known error; pass --namespace")]
    NotInNamespace(String),
    /// Several objects have this name. Holds an unambiguous name for each.
    #[error("the name is ambiguous; use one of: {}", .0.join(", "))]
    Ambiguous(Vec<String>),
}

/// The diagnosis of one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Answer {
    /// The object and its state, such as "claim shop/data is pending".
    pub subject: String,
    /// `None` if the object was checked and has no problem that involves Holdfast.
    pub finding: Option<Explanation>,
}

/// A row of the troubleshooting table, applied to one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    /// What was observed, with names and figures.
    pub facts: String,
    /// Why it happens.
    pub cause: &'static str,
    /// What to do.
    pub next: String,
    /// The id of the volume whose lost blocks this is about, so that a caller can look for their files.
    #[serde(skip)]
    pub damaged_volume: Option<String>,
}

impl Explanation {
    fn new(line: Cause, facts: impl Into<String>) -> Self {
        Self {
            facts: facts.into(),
            cause: line.cause,
            next: line.next.to_owned(),
            damaged_volume: None,
        }
    }

    fn of_finding(finding: &Finding) -> Self {
        let Finding { text, cause, next, .. } = finding;
        Self { facts: text.clone(), cause, next: next.clone(), damaged_volume: None }
    }

    /// Explains the first message that the table recognises, or else reports the first message.
    fn of_messages(messages: &[String]) -> Option<Self> {
        Self::of_messages_or(table::UNKNOWN, messages)
    }

    /// Like [`Self::of_messages`], with the row for a message that the table does not recognise.
    fn of_messages_or(fallback: Cause, messages: &[String]) -> Option<Self> {
        let known =
            messages.iter().find_map(|message| Some(Self::new(recognise(message)?, message)));
        known.or_else(|| Some(Self::new(fallback, messages.first()?)))
    }

    fn causing(self, effect: &str) -> Self {
        Self { facts: format!("{effect}: {}", self.facts), ..self }
    }

    fn naming(self, placeholder: &str, name: &str) -> Self {
        Self { next: self.next.replace(placeholder, name), ..self }
    }
}

/// Explains `name`, which is an error code, the text of an error, or `[KIND/][NAMESPACE/]NAME`,
/// where KIND is pod, claim (pvc), volume (pv), node, backupschedule, snapshotschedule or
/// backuptarget. `seen` must list all volumes.
///
/// # Errors
/// If no object has this name, or several do.
pub fn why(seen: &Observation, kubernetes: &Kubernetes, name: &str) -> Result<Answer, Error> {
    let case = Case { seen, kubernetes, findings: &cluster::findings(seen, kubernetes) };
    if let Some(answer) = only_answer(case.answers(name))?.or_else(|| known_problem(name)) {
        return Ok(answer);
    }
    let finding = case.unverified().ok_or_else(|| Error::Unknown(name.to_owned()))?;
    Ok(Answer { subject: format!("{name} cannot be looked up"), finding: Some(finding) })
}

/// Each answer comes with an unambiguous name for its object.
fn only_answer(mut found: Vec<(String, Answer)>) -> Result<Option<Answer>, Error> {
    if found.len() > 1 {
        return Err(Error::Ambiguous(found.into_iter().map(|(name, _)| name).collect()));
    }
    Ok(found.pop().map(|(_, answer)| answer))
}

/// Explains an error code, or the text of an error.
fn known_problem(text: &str) -> Option<Answer> {
    let code = ErrorCode::from_name(text);
    let row = recognise(&code.map_or_else(|| text.to_owned(), |code| code.to_string()))?;
    let finding = Some(Explanation::new(row, row.symptom));
    Some(Answer { subject: "known problem".to_owned(), finding })
}

/// The parts of `[KIND/][NAMESPACE/]NAME`.
struct Query<'a> {
    kind: Option<&'a str>,
    /// With the namespace, if there is one.
    name: &'a str,
}

impl<'a> Query<'a> {
    fn parse(text: &'a str) -> Self {
        let (kind, name) = match text.split_once('/') {
            Some(("pvc", name)) => (Some("claim"), name),
            Some(("pv", name)) => (Some("volume"), name),
            Some((kind @ ("pod" | "claim" | "volume" | "node"), name)) => (Some(kind), name),
            Some((kind, name)) if Case::BACKUP_KINDS.contains(&kind) => (Some(kind), name),
            _ => (None, text),
        };
        Self { kind, name }
    }

    fn allows(&self, kind: &str) -> bool {
        self.kind.is_none_or(|requested| requested == kind)
    }

    fn matches(&self, full_name: &str) -> bool {
        let name = self.name;
        !name.is_empty() && (full_name == name || full_name.rsplit('/').next() == Some(name))
    }
}

struct Case<'a> {
    seen: &'a Observation,
    kubernetes: &'a Kubernetes,
    findings: &'a [Finding],
}

impl Case<'_> {
    /// Diagnoses every object that `name` matches, and pairs each answer with an unambiguous name.
    fn answers(&self, name: &str) -> Vec<(String, Answer)> {
        let query = Query::parse(name);
        let name = query.name;
        let mut found = Vec::new();
        for claim in self.kubernetes.all::<Claim>() {
            if query.allows("claim") && query.matches(&full_name(claim)) {
                let mut answer = self.claim(claim);
                answer.finding =
                    answer.finding.or_else(|| self.waiting_user(self.volume_of(claim)?));
                found.push((format!("claim/{}", full_name(claim)), answer));
            }
        }
        let by_claim = found.is_empty() && (query.allows("claim") || query.allows("volume"));
        for volume in &self.seen.cluster.volumes {
            let named = volume.name == name
                || (name.len() >= SHORT_ID && volume.volume_id.starts_with(name));
            if (query.allows("volume") && named) || (by_claim && query.matches(&volume.claim)) {
                let subject = format!("volume {} {}", label(volume), summary(volume));
                let finding = self.volume(volume).or_else(|| self.waiting_user(volume));
                found.push((format!("volume/{}", volume.name), Answer { subject, finding }));
            }
        }
        for pod in self.kubernetes.all::<Pod>() {
            if query.allows("pod") && query.matches(&full_name(pod)) {
                found.push((format!("pod/{}", full_name(pod)), self.pod(pod)));
            }
        }
        for object in &self.kubernetes.objects {
            let word = object.kind().to_lowercase();
            if query.allows(&word)
                && query.matches(&object.full_name())
                && let Some(answer) = Self::backup_object(object)
            {
                found.push((format!("{word}/{name}"), answer));
            }
        }
        let member = self.seen.node(name);
        if query.allows("node")
            && (member.is_some() || self.kubernetes.find::<Node>(name).is_some())
        {
            let name = member.map_or(name, |node| &node.name);
            found.push((
                format!("node/{name}"),
                Answer { subject: format!("node {name}"), finding: self.node(name) },
            ));
        }
        if found.is_empty() && query.allows("volume") {
            found.extend(self.damaged_snapshots(name));
        }
        found
    }

    fn root_of<'f>(&'f self, finding: &'f Finding) -> &'f Finding {
        finding.caused_by.map_or(finding, |root| &self.findings[root])
    }

    /// Why the state of the volumes is not known, if it is not.
    fn unverified(&self) -> Option<Explanation> {
        let is_unknown = self.seen.leader_error.is_some();
        let mut findings = self.findings.iter();
        let found = findings.find(|finding| is_unknown || finding.condition <= Condition::NoLeader);
        found.map(|finding| Explanation::of_finding(self.root_of(finding)))
    }

    /// The root cause of the worst problem of `node`.
    fn of_member(&self, node: u64) -> Option<&Finding> {
        let first = self.findings.iter().find(|finding| finding.node == Some(node));
        first.map(|finding| self.root_of(finding))
    }

    fn node(&self, name: &str) -> Option<Explanation> {
        let member = self.seen.node(name).map(|node| node.node);
        let mut lines = Vec::new();
        for tail in self.kubernetes.log_tails.iter().filter(|tail| tail.node == name) {
            for line in tail.last_message().into_iter().chain(tail.log.lines().rev()) {
                lines.push(format!("{} is not ready: {line}", tail.container));
            }
        }
        // These are the logs of Holdfast's own pods, so only error codes are interpreted.
        let coded = lines.iter().find(|line| ErrorCode::find(line).is_some());
        let fenced = self.kubernetes.find::<Node>(name).is_some_and(is_fenced);
        let finding = coded
            .and_then(|line| Some(Explanation::new(recognise(line)?, line)))
            .or_else(|| {
                let path = paths::broken(self.seen)
                    .find(|path| path.from.name == name || path.to.name == name)
                    .map(|path| path.finding(self.seen));
                let findings = self.of_member(member?).into_iter().chain(&path);
                findings.min_by_key(|finding| finding.condition).map(Explanation::of_finding)
            })
            .or_else(|| Some(Explanation::new(table::UNKNOWN, lines.first()?)))
            .or_else(|| self.unverified())
            .or_else(|| {
                member.is_none().then(|| {
                    Explanation::new(table::NO_DRIVER, "it has not joined the Holdfast cluster")
                })
            })
            .or_else(|| self.dead_mounts(member?))
            .or_else(|| {
                let job =
                    self.seen.cluster.stalled_jobs.iter().find(|job| Some(job.node) == member)?;
                Some(Explanation::of_finding(&Finding::of_stalled_job(job)))
            })
            .or_else(|| {
                fenced.then(|| {
                    Explanation::new(table::TAINTED, "it has the taint holdfast.dev/fenced")
                })
            })
            .or_else(|| self.notices(|node, volume| Some(node) == member && volume.is_empty()));
        Some(finding?.naming("NODE", name))
    }

    fn volume(&self, volume: &Volume) -> Option<Explanation> {
        let finding = self
            .blocker(volume)
            .or_else(|| self.change(self.claim_of(volume)?))
            .or_else(|| self.not_replaced(volume))
            .or_else(|| self.obstacle(volume))
            .or_else(|| self.degradation(volume))
            .or_else(|| self.failing_schedule(&volume.claim))
            .or_else(|| self.notices(|_, id| id == volume.volume_id));
        Some(finding?.naming("VOLUME", label(volume)))
    }

    fn findings_about<'f>(&'f self, volume: &'f Volume) -> impl Iterator<Item = &'f Finding> {
        self.findings.iter().filter(|finding| finding.volumes.contains(&volume.volume_id))
    }

    /// A disk, a path or a lack of space that slows data down or keeps it from reaching a replica.
    fn obstacle(&self, volume: &Volume) -> Option<Explanation> {
        let obstacle = self.findings_about(volume).find(|finding| {
            roots::is_about_infrastructure(finding.condition)
                || finding.condition == Condition::RebuildBlocked
        });
        obstacle.map(Explanation::of_finding).or_else(|| self.stalled_job(volume))
    }

    fn stalled_job(&self, volume: &Volume) -> Option<Explanation> {
        let job = self.seen.stalled_jobs_of(volume).next()?;
        // The schedule knows why a backup is overdue.
        let cause = self.failing_schedule(&volume.claim).filter(|_| job.kind == "backup");
        cause.or_else(|| Some(Explanation::of_finding(&Finding::of_stalled_job(job))))
    }

    /// The worst finding about the state of `volume` itself.
    fn worst<'f>(&'f self, volume: &'f Volume) -> Option<&'f Finding> {
        let own = self.findings_about(volume).filter(|finding| {
            finding.condition != Condition::JobStalled
                && !roots::is_about_infrastructure(finding.condition)
        });
        own.min_by_key(|finding| finding.condition)
    }

    fn condition(&self, volume: &Volume) -> Option<Condition> {
        self.worst(volume).map(|finding| finding.condition)
    }

    /// A problem that makes the volume unusable.
    fn blocker(&self, volume: &Volume) -> Option<Explanation> {
        match self.worst(volume) {
            Some(worst) if worst.health == Health::InDanger && worst.next.is_empty() => {
                let effect = self.about(volume, worst.condition.cause()).facts;
                return Some(Explanation::of_finding(self.root_of(worst)).causing(&effect));
            }
            Some(worst) if worst.condition == Condition::DeviceLost => {
                return Some(Explanation::of_finding(worst));
            }
            _ => {}
        }
        if self.condition(volume) == Some(Condition::ShareNotServed)
            && let Some(finding) = self.notices(|_, id| id == volume.volume_id)
        {
            return Some(finding.causing("it has no server"));
        }
        if self.condition(volume).is_some_and(Condition::is_about_loss) {
            return Some(self.loss(volume));
        }
        let line = match (self.condition(volume), volume.state()) {
            (Some(condition), _) if condition.health() == Health::InDanger => condition.cause(),
            (Some(condition @ Condition::ImportInterrupted), _) => condition.cause(),
            (_, VolumeState::Creating | VolumeState::Populating | VolumeState::Deleting)
                if self.stalled_job(volume).is_some() =>
            {
                return self.stalled_job(volume);
            }
            (_, VolumeState::Creating | VolumeState::Populating) => table::NOT_READY,
            (_, VolumeState::Deleting) => table::DELETING,
            (_, VolumeState::Fenced) if volume.fence_sealed_by.is_empty() => table::FENCING,
            _ => return None,
        };
        Some(self.about(volume, line))
    }

    /// A problem with a volume that is still usable, usually with one of its nodes.
    fn degradation(&self, volume: &Volume) -> Option<Explanation> {
        let replicas =
            volume.replicas.iter().filter(|replica| replica.state() != ReplicaState::Deleting);
        let nodes = replicas.map(|replica| replica.node).chain([volume.attached_node]);
        let down_clients = volume.share_clients().iter().filter(|client| client.down);
        let node = nodes
            .chain(down_clients.map(|client| client.node))
            .filter_map(|node| self.of_member(node))
            .filter(|finding| {
                !matches!(finding.condition, Condition::Orphans | Condition::NodeDrained)
            })
            .min_by_key(|finding| finding.condition);
        let rebuilt =
            self.seen.progress_of(&volume.volume_id).any(|p| p.task.kind() == TaskKind::Resync);
        match (node, self.worst(volume)) {
            (_, Some(worst)) if worst.caused_by.is_some() => {
                Some(Explanation::of_finding(self.root_of(worst)))
            }
            (Some(finding), _) if !rebuilt || finding.health == Health::InDanger => {
                Some(Explanation::of_finding(finding))
            }
            (_, Some(worst)) => Some(self.about(volume, worst.condition.cause())),
            (node, None) => node.map(Explanation::of_finding),
        }
    }

    fn about(&self, volume: &Volume, line: Cause) -> Explanation {
        let replicas = volume
            .replicas
            .iter()
            .map(|replica| format!("{} {}", replica.node_name, replica.status_text()));
        let tasks = self.seen.progress_of(&volume.volume_id).map(|progress| &progress.task);
        let tasks = tasks
            .map(|t| format!("{} at {} of {}", t.kind(), size(t.done_bytes), size(t.total_bytes)));
        let details = replicas.chain(tasks).collect::<Vec<_>>().join(", ");
        Explanation::new(line, format!("{} ({details})", line.symptom))
            .naming("VOLUME", label(volume))
    }

    /// Explains a claim whose data are in a volume that Kubernetes cannot use.
    fn unbound(&self, claim: &str) -> Option<Explanation> {
        let volume = self.seen.unbound.iter().find(|volume| volume.claim == claim)?;
        let facts =
            format!("volume {} of claim {claim} has no usable PersistentVolume", volume.name);
        Some(Explanation::new(Condition::NoPersistentVolume.cause(), facts))
    }

    fn class_of(&self, claim: &Claim) -> Option<&StorageClass> {
        self.kubernetes.find(class_name(claim))
    }

    fn persistent_volume_of(&self, claim: &Claim) -> Option<&PersistentVolume> {
        self.kubernetes.find(volume_name(claim))
    }

    fn is_foreign(&self, claim: &Claim) -> bool {
        match self.persistent_volume_of(claim) {
            Some(bound) => handle(bound).is_none(),
            None => self.class_of(claim).is_some_and(|class| class.provisioner != DRIVER),
        }
    }

    /// The claim's volume. Before the claim is bound, the volume is found by the name that the
    /// provisioner gives it.
    fn volume_of(&self, claim: &Claim) -> Option<&Volume> {
        if let Some(bound) = self.persistent_volume_of(claim) {
            return self.seen.volume(handle(bound)?);
        }
        let name = format!("pvc-{}", uid(claim));
        self.seen.cluster.volumes.iter().find(|volume| volume.name == name)
    }

    fn claim_of(&self, volume: &Volume) -> Option<&Claim> {
        let claim = self.kubernetes.find::<Claim>(&volume.claim);
        claim.filter(|claim| self.volume_of(claim) == Some(volume))
    }

    fn claim(&self, claim: &Claim) -> Answer {
        let name = full_name(claim);
        let phase = claim.status.as_ref().and_then(|status| status.phase.as_deref());
        let phase = phase.unwrap_or_default().to_lowercase();
        if self.is_foreign(claim) {
            return Answer {
                subject: format!("claim {name} belongs to another driver"),
                finding: None,
            };
        }
        let volume = self.volume_of(claim);
        let finding = self.unverified().or_else(|| self.unbound(&name)).or_else(|| match volume {
            _ if phase == "pending" => {
                volume.and_then(|v| self.blocker(v)).or_else(|| Some(self.pending(claim)))
            }
            None => {
                Some(Explanation::new(table::NOT_FOUND, "its volume does not exist in Holdfast"))
            }
            Some(volume) => {
                self.blocker(volume).or_else(|| self.change(claim)).or_else(|| self.volume(volume))
            }
        });
        let more =
            volume.map(|volume| format!(", its volume {}", summary(volume))).unwrap_or_default();
        let pods = Vec::from_iter(self.kubernetes.users(&name).map(full_name));
        let users = match &pods[..] {
            [] => String::new(),
            pods => format!(" (used by pod {})", abridged(pods.iter().map(String::as_str))),
        };
        Answer { subject: format!("claim {name} is {phase}{more}{users}"), finding }
    }

    fn pod(&self, pod: &Pod) -> Answer {
        let name = full_name(pod);
        let node = node_name(pod);
        let phase = match pod.metadata.deletion_timestamp {
            None => pod_phase(pod).to_lowercase(),
            Some(_) => "terminating".to_owned(),
        };
        let subject =
            format!("pod {name} is {phase}{}{node}", if node.is_empty() { "" } else { " on " });
        let mut ours = Vec::new();
        for name in claims(pod) {
            let Some(claim) = self.kubernetes.find::<Claim>(&name) else {
                let missing =
                    Explanation::new(table::NO_CLAIM, format!("claim {name} does not exist"));
                return Answer { subject, finding: self.unbound(&name).or(Some(missing)) };
            };
            if !self.is_foreign(claim) {
                ours.push(claim);
            }
        }
        if has_own_label(pod) {
            let finding = match unschedulable(pod) {
                Some(message) => Explanation::of_messages(&[message]),
                None => self.node(node),
            };
            return Answer { subject, finding };
        }
        if ours.is_empty() || has_terminated(pod) {
            return Answer {
                subject: format!("{subject} and uses no Holdfast volume"),
                finding: None,
            };
        }
        let of_claim = |claim: &&Claim| {
            let Answer { subject, finding } = self.claim(claim);
            Some(finding?.causing(&subject))
        };
        let unusable =
            |claim: &&&Claim| self.volume_of(claim).is_none_or(|v| self.blocker(v).is_some());
        let finding = ours
            .iter()
            .filter(unusable)
            .find_map(of_claim)
            .or_else(|| claims(pod).find_map(|claim| self.unbound(&claim)))
            .or_else(|| self.stranded(pod))
            .or_else(|| self.waiting(pod, &ours))
            .or_else(|| ours.iter().find_map(of_claim))
            .or_else(|| self.cannot_fail_over(pod, &ours));
        Answer {
            subject,
            finding: finding.map(|f| if node.is_empty() { f } else { f.naming("NODE", node) }),
        }
    }

    /// Explains a pod whose node is down, or whose mount is dead.
    fn stranded(&self, pod: &Pod) -> Option<Explanation> {
        let node = self.seen.node(node_name(pod))?;
        if node.state() == NodeState::Down {
            let mut held = self.kubernetes.warnings(pod);
            held.retain(|warning| table::FAILOVER_HELD.explains(warning));
            return Explanation::of_messages(&held).or_else(|| self.node(&node.name));
        }
        let dead = &self.seen.report(node.node)?.dead_mounts;
        let mount = dead.iter().find(|mount| mount.pod_uid == uid(pod))?;
        Some(Explanation::new(
            Condition::DeadMount.cause(),
            format!("its mount is dead: {}", mount.reason),
        ))
    }

    /// Explains a pod whose volumes are not mounted yet. kubelet creates the sandbox only after
    /// mounting them.
    fn waiting(&self, pod: &Pod, claims: &[&Claim]) -> Option<Explanation> {
        let has_sandbox = pod_condition(pod, "PodReadyToStartContainers")
            .is_some_and(|condition| condition.status == "True");
        if pod_phase(pod) != "Pending" || has_sandbox {
            return None;
        }
        if let Some(message) = unschedulable(pod) {
            return match annotation(pod, "holdfast.dev/pinned-node") {
                Some(node) => Some(Explanation::new(
                    table::FOLLOWS_VOLUME,
                    format!("it must run on {node}: {message}"),
                )),
                None => Explanation::of_messages(&[message]),
            };
        }
        if let Some(found) = waits_for_stork(pod) {
            return Some(found);
        }
        let node = pod.spec.as_ref()?.node_name.as_deref()?;
        let mut warnings = self.kubernetes.warnings(pod);
        warnings.retain(|w| {
            !w.starts_with("FailedScheduling") && !table::ATTACHED_ELSEWHERE.explains(w)
        });
        // The caller has found that all volumes of the pod are usable now.
        let (over, current): (Vec<_>, Vec<_>) = warnings.into_iter().partition(|warning| {
            self.is_superseded(warning)
                || table::NOT_READY.explains(warning)
                || table::FENCING.explains(warning)
        });
        claims
            .iter()
            .find_map(|claim| self.attached_elsewhere(claim, node))
            .or_else(|| Explanation::of_messages(&current))
            .or_else(|| self.node(node))
            .or_else(|| {
                over.first().map(|_| Explanation::new(table::RESOLVED, table::RESOLVED.symptom))
            })
    }

    /// Explains a healthy volume that a pod cannot mount. One that is not shared has no problem while
    /// some pod runs with it.
    fn waiting_user(&self, volume: &Volume) -> Option<Explanation> {
        let claim = self.claim_of(volume)?;
        let users =
            || self.kubernetes.users(&volume.claim).filter(|pod| !node_name(pod).is_empty());
        if volume.share.is_none() && users().any(|pod| pod_phase(pod) == "Running") {
            return None;
        }
        users().find_map(|pod| {
            let node = node_name(pod);
            let effect = format!("pod {} waits for its volumes on {node}", full_name(pod));
            Some(self.waiting(pod, &[claim])?.causing(&effect).naming("NODE", node))
        })
    }

    fn attached_elsewhere(&self, claim: &Claim, here: &str) -> Option<Explanation> {
        let volume = self.volume_of(claim).filter(|volume| volume.share.is_none())?;
        let attached =
            self.seen.node(&volume.attached_node_name).filter(|node| node.name != here)?;
        // A second node need not wait for a migratable volume, but a third one must.
        let may_be_target =
            volume.migration.as_ref().is_none_or(|migration| migration.target_name == here);
        if volume.migratable && may_be_target && attached.state() != NodeState::Down {
            return None;
        }
        let name = full_name(claim);
        let there = self.kubernetes.users(&name).filter(|pod| node_name(pod) == attached.name);
        let users: String = there.map(|pod| format!(", used by pod {}", full_name(pod))).collect();
        let line = if attached.state() == NodeState::Down {
            table::FENCING
        } else {
            table::ATTACHED_ELSEWHERE
        };
        Some(Explanation::new(
            line,
            format!("claim {name} is attached to {}{users}", attached.name),
        ))
    }
}

/// The scheduler's current reason for not placing a pod.
fn unschedulable(pod: &Pod) -> Option<String> {
    let condition =
        pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False")?;
    Some(format!("the scheduler reports: {}", condition.message.as_deref().unwrap_or_default()))
}

/// A limit is not a fault, but it is the answer for a user who asks why the volume is slow.
fn limits(volume: &Volume) -> String {
    let bandwidth = types::format_size(volume.bandwidth_limit);
    match (volume.iops_limit, volume.bandwidth_limit) {
        (0, 0) => String::new(),
        (iops, 0) => format!(" (limited to {iops} IOPS)"),
        (0, _) => format!(" (limited to {bandwidth}/s)"),
        (iops, _) => format!(" (limited to {iops} IOPS and {bandwidth}/s)"),
    }
}

fn summary(volume: &Volume) -> String {
    let replicas =
        format!("has {} of {} replicas in sync{}", in_sync(volume), volume.repl, limits(volume));
    if let Some(migration) = crate::migration::describe(volume) {
        return format!("{replicas} ({migration})");
    }
    let clients = crate::shares::clients(volume);
    if !clients.is_empty() {
        return format!("is shared by {} and {replicas}", clients.join(", "));
    }
    match volume.attached_node_name.as_str() {
        "" => replicas,
        node => format!("is attached to {node} and {replicas}"),
    }
}

/// Explains a pod that names Portworx's scheduler, if no scheduler has looked at it.
fn waits_for_stork(pod: &Pod) -> Option<Explanation> {
    let spec = pod.spec.as_ref()?;
    let untouched = spec.node_name.is_none() && unschedulable(pod).is_none();
    (untouched && spec.scheduler_name.as_deref() == Some("stork"))
        .then(|| Explanation::new(table::NO_STORK, "the pod waits for the scheduler stork"))
}
