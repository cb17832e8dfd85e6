//! Derives the overall health of a cluster, and the reasons for it, from an observation.

use crate::condition::{Condition, Health};
use crate::contents::NEARLY_FULL_PERCENT;
use crate::damage;
use crate::filesystems::of_filesystems;
use crate::observation::{Observation, awaiting_failover, in_sync, label};
use crate::paths::{self, Path};
use client::api::{
    Attachment, GetNodeResponse, Node, NodeState, Pool, PoolMode, PoolState, RaftRole,
    ReplicaStatus, StalledJob, Volume, VolumeState,
};
use serde::Serialize;
use std::collections::BTreeMap;
use types::ErrorCode;

/// The most volumes that the text of one reason names.
pub const MAX_NAMED: usize = 3;
/// Replaces the remedy for a node that is down, where its removal would be refused.
const BRING_BACK: &str = "Start NODE or its replicator, or put its disk into a new node.";
/// Replaces the remedy for a missing leader while a quorum is running, where a recovery could split the cluster.
const REPAIR_NETWORK: &str = "Enough voters are running. Repair the network between them, and check that the disks of \
    their Raft logs respond. They then elect a leader by themselves.";

/// Replaces that remedy while a node still knows a leader, which may only be slow.
const CHECK_AGAIN: &str = "A node still knows a leader, which may only be slow or unreachable from here. Check again, \
    and use `--timeout` to wait longer.";

/// One problem that lowers the cluster's health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reason {
    /// The severity.
    pub health: Health,
    /// Identifies the problem for scripts.
    pub condition: Condition,
    /// Describes the problem, naming the affected node or volumes.
    pub text: String,
    /// What to do.
    pub next: String,
    /// Id of the affected node.
    pub node: Option<u64>,
    /// Ids of all affected volumes.
    pub volumes: Vec<String>,
}

impl Reason {
    fn new(condition: Condition, text: String) -> Self {
        let health = condition.health();
        let next = condition.cause().next.to_owned();
        Self { health, condition, text, next, node: None, volumes: Vec::new() }
    }

    /// It has no `node`, because neither end is known to be at fault.
    pub(crate) fn of_path(path: &Path<'_>) -> Self {
        let reason = Self::new(path.condition(), path.text());
        Self { next: reason.next.replace("NODE", &path.to.name), ..reason }
    }

    /// It has no `node`, because the job's source may be at fault as well as its target.
    pub(crate) fn of_stalled_job(job: &StalledJob) -> Self {
        let StalledJob { kind, subject, last_error, .. } = job;
        if kind == "schedule" {
            let text = format!("schedule {subject} fails: {last_error}");
            let next = format!("Fix what the error names; `holdfast why {subject}` has advice.");
            return Self { next, ..Self::new(Condition::JobStalled, text) };
        }
        let minutes = job.stalled_seconds / 60;
        let mut text = format!("the {kind} of {subject} has made no progress for {minutes} min");
        if !last_error.is_empty() {
            text += &format!("; last error: {last_error}");
        }
        let mut reason = Self::new(Condition::JobStalled, text);
        if !job.volume_id.is_empty() {
            reason.volumes.push(job.volume_id.clone());
        }
        reason
    }

    /// One reason for all `volumes` that are in `condition`.
    fn of_volumes(seen: &Observation, condition: Condition, volumes: Vec<String>) -> Self {
        let names = volumes.iter().map(|id| seen.volume(id).map_or(id.as_str(), label));
        let names = abridged(names);
        let mut reason = Self::new(condition, format!("{}: {names}", condition.cause().symptom));
        let deleted = seen.cluster.deleted_volumes.iter();
        let deleted: Vec<&str> =
            deleted.filter(|volume| volumes.contains(&volume.volume_id)).map(label).collect();
        if !deleted.is_empty() {
            reason.text +=
                &format!("; only snapshots are left of {}", abridged(deleted.into_iter()));
        }
        let known: Vec<&Volume> = volumes.iter().filter_map(|id| seen.volume(id)).collect();
        if condition.is_about_loss() && !known.is_empty() {
            reason.next = damage::remedy(seen, &known);
            for volume in known.iter().filter(|volume| volume.has_lost_blocks()).take(MAX_NAMED) {
                reason.text +=
                    &format!("; {} has lost {}", label(volume), damage::describe_losses(volume));
            }
        }
        if volumes.len() == 1 {
            reason.next = reason.next.replace("VOLUME", &names);
        }
        Self { volumes, ..reason }
    }

    pub(crate) fn of_blocked_rebuild(volume: &Volume) -> Option<Self> {
        let why = &volume.rebuild_blocked;
        if why.is_empty() {
            return None;
        }
        let text = format!("the rebuild of {} is held back ({why})", label(volume));
        Some(Self {
            volumes: vec![volume.volume_id.clone()],
            ..Self::new(Condition::RebuildBlocked, text)
        })
    }
}

/// The health of a cluster, with the reasons for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The severity of the worst reason.
    pub health: Health,
    /// Worst first; empty if the cluster is healthy.
    pub reasons: Vec<Reason>,
}

/// Assesses an observation. The cluster is healthy only if the leader and every node responded, and
/// none reported a problem.
#[must_use]
pub fn assess(seen: &Observation) -> Verdict {
    if let Some(reason) = overriding(seen) {
        return Verdict { health: reason.health, reasons: vec![reason] };
    }
    let mut reasons = of_stuck_pods(seen);
    if reasons.is_empty() || seen.is_reachable() {
        reasons.extend(quorum(seen));
    }
    for (role, refusal) in &seen.refused_pods {
        let text = format!("no {role} pod can be created: {refusal}");
        reasons.push(Reason::new(Condition::PodsRefused, text));
    }
    for node in &seen.cluster.nodes {
        reasons.extend(of_pools(seen, node));
        let found = of_node(seen, node)
            .into_iter()
            .chain(unmoved_pods(seen, node))
            .chain(duplicates(seen, node))
            .chain(recent_panic(seen, node))
            .chain(of_filesystems(seen, node));
        for (condition, text) in found.chain(orphans(seen, node)) {
            let reason = Reason::new(condition, text);
            let needed = condition == Condition::NodeDown && !is_removable(seen, node);
            let next = if needed { BRING_BACK } else { &reason.next }.replace("NODE", &node.name);
            reasons.push(Reason { next, node: Some(node.node), ..reason });
        }
    }
    reasons.extend(paths::broken(seen).map(|path| Reason::of_path(&path)));
    reasons.extend(seen.cluster.volumes.iter().filter_map(Reason::of_blocked_rebuild));
    reasons.extend(of_stalled_jobs(&seen.cluster.stalled_jobs));
    for (condition, volumes) in of_volumes(seen) {
        reasons.push(Reason::of_volumes(seen, condition, volumes));
    }
    reasons.sort_by_key(|reason| reason.condition);
    Verdict { health: reasons.first().map_or(Health::Healthy, |reason| reason.health), reasons }
}

/// A reason for each of the first few jobs, and one for all others.
fn of_stalled_jobs(jobs: &[StalledJob]) -> Vec<Reason> {
    let (first, others) = jobs.split_at(jobs.len().min(MAX_NAMED));
    let mut reasons: Vec<_> = first.iter().map(Reason::of_stalled_job).collect();
    if !others.is_empty() {
        let subjects = abridged(others.iter().map(|job| job.subject.as_str()));
        let text = format!("further jobs make no progress: {subjects}");
        let volumes = others.iter().flat_map(|job| Reason::of_stalled_job(job).volumes).collect();
        reasons.push(Reason { volumes, ..Reason::new(Condition::JobStalled, text) });
    }
    reasons
}

/// The first few of `names`, and the number of the others.
pub(crate) fn abridged<'a>(mut names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let first = names.by_ref().take(MAX_NAMED).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}

/// A problem that makes working nodes look dead, so that any other advice would be wrong.
fn overriding(seen: &Observation) -> Option<Reason> {
    let reason =
        |condition: Condition| Some(Reason::new(condition, condition.cause().symptom.to_owned()));
    let reports = || seen.reports.values().flatten();
    let errors = || seen.reports.values().filter_map(|report| report.as_ref().err());
    if seen.on_removed_node
        || errors().any(|error| ErrorCode::find(error) == Some(ErrorCode::NodeRemoved))
    {
        return reason(Condition::OnRemovedNode);
    }
    if let Some(GetNodeResponse { name, split_from, .. }) =
        reports().find(|report| !report.split_from.is_empty())
    {
        let text =
            format!("split brain: {name} was recovered separately from {}", split_from.join(", "));
        return Some(Reason::new(Condition::SplitBrain, text));
    }
    let locked_out = seen.without_credentials && reports().any(|report| report.tls.is_some());
    if locked_out && errors().next().is_some() {
        return reason(Condition::NoCredentials);
    }
    None
}

fn of_stuck_pods(seen: &Observation) -> Vec<Reason> {
    let condition =
        if seen.is_reachable() { Condition::PodNotStarted } else { Condition::NotStarted };
    let reason = |(node, message): &(String, String)| {
        let known = ErrorCode::find(message).and_then(|_| crate::table::recognise(message));
        let next = known.unwrap_or(condition.cause()).next.replace("NODE", node);
        Reason { next, ..Reason::new(condition, message.clone()) }
    };
    seen.stuck_pods.iter().map(reason).collect()
}

/// Whether there is a leader, and every volume can do without `node`. A replica on a node that does
/// not respond may be gone too, so it does not count.
fn is_removable(seen: &Observation, node: &Node) -> bool {
    let needs_node = |volume: &Volume| {
        let is_here =
            volume.replicas.iter().any(|replica| replica.in_sync && replica.node == node.node);
        let is_elsewhere = volume.replicas.iter().any(|replica| {
            replica.status() == ReplicaStatus::InSync && seen.report(replica.node).is_some()
        });
        let has_former_member = volume
            .replicas
            .iter()
            .any(|replica| replica.former_member && replica.node == node.node);
        let is_needed = is_here && !is_elsewhere || has_former_member && volume.has_lost_blocks();
        is_needed && volume.state() != VolumeState::Deleting
    };
    seen.leader_error.is_none() && !seen.cluster.volumes.iter().any(needs_node)
}

/// How many nodes have a replica of `volume` or could take one now.
fn eligible_nodes(seen: &Observation, volume: &Volume) -> usize {
    let eligible = |node: &&Node| {
        let usable = |pool: &Pool| {
            pool.state() == PoolState::InService
                && (pool.mode() == PoolMode::Active
                    || volume.replicas.iter().any(|replica| replica.pool_id == pool.pool_id))
        };
        let has_pool = seen.report(node.node).is_none_or(|report| report.pools.iter().any(usable));
        let is_here =
            |volume: &Volume| volume.replicas.iter().any(|replica| replica.node == node.node);
        let mut group = seen.cluster.volumes.iter().filter(|other| other.group == volume.group);
        let taken = volume.group_exclusive && group.any(is_here);
        let suits = is_here(volume) || (volume.allows(node) && !taken);
        node.state() == NodeState::Up && has_pool && suits
    };
    seen.cluster.nodes.iter().filter(eligible).count()
}

fn quorum(seen: &Observation) -> Option<Reason> {
    if !seen.is_reachable() {
        let error = seen.leader_error.as_deref().unwrap_or("no node responds");
        let condition = match ErrorCode::find(error) {
            Some(ErrorCode::PermissionDenied) => Condition::AccessDenied,
            _ => Condition::Unreachable,
        };
        return Some(Reason::new(condition, format!("{}: {error}", condition.cause().symptom)));
    }
    let voters = seen.cluster.nodes.iter().filter(|node| node.raft_role() == RaftRole::Voter);
    let all = voters.clone().count();
    if seen.leader_error.is_some() {
        // A recovery cannot be undone. It is advised only if the nodes themselves have no leader.
        let reports = seen.reports.values().flatten();
        let knows_leader =
            reports.clone().any(|report| report.leader != 0 && report.suspended.is_empty());
        // A halt comes first, because it is why the other suspended nodes cannot rejoin.
        let suspended = reports.filter(|report| !report.suspended.is_empty());
        if !knows_leader && let Some(report) = suspended.min_by_key(|report| !report.halted) {
            let text = format!(
                "no leader responds, and node {} cannot vote: {}",
                report.name, report.suspended
            );
            let condition =
                if report.halted { Condition::RaftHalted } else { Condition::RaftLogsLost };
            return Some(Reason::new(condition, text));
        }
        let responding = voters.filter(|node| seen.report(node.node).is_some()).count();
        let text = format!(
            "no leader responds, so volumes cannot be checked; {responding} of {all} voters respond"
        );
        let reason = Reason::new(Condition::NoLeader, text);
        let next = if knows_leader {
            CHECK_AGAIN.to_owned()
        } else if responding > all / 2 {
            REPAIR_NETWORK.to_owned()
        } else {
            reason.next
        };
        return Some(Reason { next, ..reason });
    }
    if all == 2 {
        return Some(Reason::new(
            Condition::TwoVoters,
            "neither of the two voters may go down".into(),
        ));
    }
    let up = voters.filter(|node| node.state() == NodeState::Up).count();
    let text = format!("the quorum is at risk: only {up} of {all} voters are up");
    (up < all && up == all / 2 + 1).then(|| Reason::new(Condition::QuorumAtRisk, text))
}

fn unmoved_pods(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let volumes = awaiting_failover(&seen.cluster, node);
    if volumes.is_empty() {
        return None;
    }
    let claims = abridged(volumes.into_iter().map(label));
    Some((
        Condition::PodsNotMoved,
        format!("the pods of {claims} were not moved off {}", node.name),
    ))
}

fn of_node(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let name = &node.name;
    Some(match (node.state(), seen.reports.get(&node.node)) {
        (_, Some(Ok(report))) if !report.suspended.is_empty() => {
            if seen.leader_error.is_some() {
                return None;
            }
            let text = format!("node {name} is rejoining: {}", report.suspended);
            (Condition::NodeRejoining, text)
        }
        (NodeState::Down, Some(Ok(_))) => (
            Condition::NodePartitioned,
            format!("node {name} is marked down: it is running, but cannot reach the leader"),
        ),
        (NodeState::Down, _) => {
            let attached =
                seen.cluster.volumes.iter().filter(|volume| volume.attached_node == node.node);
            let paused = match attached.map(label).collect::<Vec<_>>().as_slice() {
                [] => String::new(),
                volumes => format!(", which pauses {}", abridged(volumes.iter().copied())),
            };
            (Condition::NodeDown, format!("node {name} is down{paused}"))
        }
        (NodeState::Unknown, Some(Err(_))) if seen.leader_error.is_none() => (
            Condition::NodeNeverJoined,
            format!("node {name} at {} has never joined", node.control_address),
        ),
        _ if node.diverged => (
            Condition::MetadataDiverged,
            format!("the metadata of node {name} differ from the leader's"),
        ),
        (_, None) => (Condition::NodeUnresponsive, format!("node {name} was not queried")),
        (_, Some(Err(error))) => {
            (Condition::NodeUnresponsive, format!("node {name} does not respond: {error}"))
        }
        (state, Some(Ok(report))) if state != NodeState::Up || !report.ready => {
            (Condition::NodeNotReady, format!("node {name} is not ready"))
        }
        (_, Some(Ok(report)))
            if report.frontend.is_empty() && !report.frontend_reason.is_empty() =>
        {
            (
                Condition::NoBlockDevices,
                format!("node {name} cannot attach volumes: {}", report.frontend_reason),
            )
        }
        _ => return None,
    })
}

fn recent_panic(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let report = seen.report(node.node).filter(|report| !report.recent_panic.is_empty())?;
    Some((Condition::PanicContained, format!("on {}, {}", node.name, report.recent_panic)))
}

fn duplicates(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let report = seen.report(node.node).filter(|report| !report.duplicates.is_empty())?;
    let text = format!(
        "node {} is running at {}, and a copy of it at {} is refused",
        node.name,
        report.control_address,
        report.duplicates.join(" and at ")
    );
    Some((Condition::NodeDuplicated, text))
}

/// Pools are assessed from the node's own report, because a new leader has no figures yet.
fn of_pools(seen: &Observation, node: &Node) -> Vec<Reason> {
    let report = seen
        .report(node.node)
        .filter(|report| report.suspended.is_empty() && node.state() != NodeState::Down);
    let pools = report.map_or(&[][..], |report| &report.pools);
    let mut reasons = Vec::new();
    for pool in pools {
        let Some((condition, text)) = of_pool(&pool.label(&node.name, pools), pool) else {
            continue;
        };
        let mut reason = Reason { node: Some(node.node), ..Reason::new(condition, text) };
        if matches!(condition, Condition::PoolFull | Condition::PoolNearlyFull)
            && let Some(contents) = seen.pool_contents.get(&pool.pool_id)
        {
            reason.text += &format!(" ({})", contents.describe());
            reason.next = contents.advice(pool);
        }
        reason.next = reason.next.replace("NODE", &node.name);
        reasons.push(reason);
    }
    reasons
}

fn of_pool(name: &str, pool: &Pool) -> Option<(Condition, String)> {
    let error = &pool.error;
    let used = pool.used_percent();
    Some(match pool.state() {
        PoolState::InService if pool.free_bytes <= pool.reserve_bytes => {
            (Condition::PoolFull, format!("the pool of {name} is full"))
        }
        PoolState::InService if used >= NEARLY_FULL_PERCENT => {
            (Condition::PoolNearlyFull, format!("the pool of {name} is {used}% full"))
        }
        PoolState::InService => return None,
        PoolState::Blank | PoolState::Foreign | PoolState::Failing if pool.pool_id.is_empty() => {
            (Condition::DiskRefused, format!("the disk of {name} is not used: {error}"))
        }
        PoolState::BackingFull => (
            Condition::BackingFull,
            format!("the storage below the pool of {name} is out of space"),
        ),
        PoolState::Missing => (
            Condition::PoolNotConfigured,
            format!("the pool of {name} has replicas, but is neither configured nor found"),
        ),
        PoolState::Blank => (Condition::DiskBlank, format!("the disk of {name} is blank")),
        PoolState::Foreign => {
            (Condition::DiskForeign, format!("{name} has the wrong disk: {error}"))
        }
        PoolState::Unreliable => {
            (Condition::DiskUnreliable, format!("the disk of {name} keeps failing: {error}"))
        }
        PoolState::Failing => {
            (Condition::PoolFailed, format!("the disk of {name} is failing or missing: {error}"))
        }
    })
}

fn orphans(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let orphans = &seen.report(node.node)?.orphans;
    let named = orphans.iter().take(MAX_NAMED).map(|orphan| {
        let labels = [&orphan.claim, &orphan.volume_name];
        let volume = labels.into_iter().find(|name| !name.is_empty()).unwrap_or(&orphan.volume_id);
        match orphan.snapshot_name.as_str() {
            "" => format!("a replica of {volume}"),
            snapshot => format!("snapshot {snapshot} of {volume}"),
        }
    });
    let mut named = named.reduce(|all, next| format!("{all}, {next}"))?;
    if orphans.len() > MAX_NAMED {
        named += &format!(" and {} more", orphans.len() - MAX_NAMED);
    }
    Some((Condition::Orphans, format!("the pool of {} holds orphans: {named}", node.name)))
}

/// Whether a node that is up has data of a volume, in whatever state, and no in-sync replica is
/// merely cut off from the leader.
fn can_be_salvaged(seen: &Observation, volume: &Volume) -> bool {
    let is_cut_off = |node: &&Node| {
        node.state() == NodeState::Down
            && seen.report(node.node).is_some_and(|report| report.suspended.is_empty())
    };
    for node in seen.cluster.nodes.iter().filter(is_cut_off) {
        if volume.replicas.iter().any(|replica| replica.in_sync && replica.node == node.node) {
            return false;
        }
    }
    let up = seen.cluster.nodes.iter().filter(|node| node.state() == NodeState::Up);
    let mut present =
        up.filter_map(|node| seen.report(node.node)).flat_map(|report| &report.stale_replicas);
    present.any(|id| volume.replicas.iter().any(|replica| replica.replica_id == *id))
}

/// Ids of the volumes in each condition.
fn of_volumes(seen: &Observation) -> BTreeMap<Condition, Vec<String>> {
    let mut found = BTreeMap::<Condition, Vec<String>>::new();
    let mut note = |condition, id: &String| {
        if let Some(condition) = condition {
            found.entry(condition).or_default().push(id.clone());
        }
    };
    for volume in seen.cluster.volumes.iter().chain(&seen.cluster.deleted_volumes) {
        note(of_volume(seen, volume), &volume.volume_id);
        if crate::shares::lacks_server(volume) {
            note(Some(Condition::ShareNotServed), &volume.volume_id);
        }
        if volume.replicas_differ {
            note(Some(Condition::ReplicasDiffer), &volume.volume_id);
        }
        if volume.has_lost_blocks() {
            note(Some(damage::loss_condition(volume)), &volume.volume_id);
        } else if volume.loss_suspected {
            note(Some(Condition::LossSuspected), &volume.volume_id);
        }
        if damage::is_unverified(seen, volume) {
            note(Some(Condition::BlocksUnverified), &volume.volume_id);
        }
    }
    for volume in &seen.unbound {
        note(Some(Condition::NoPersistentVolume), &volume.volume_id);
    }
    for report in seen.reports.values().flatten() {
        for attachment in &report.attachments {
            note(of_attachment(seen, attachment), &attachment.volume_id);
        }
        for mount in &report.dead_mounts {
            note(Some(Condition::DeadMount), &mount.volume_id);
        }
    }
    for volumes in found.values_mut() {
        volumes.sort();
        volumes.dedup();
    }
    found
}

fn of_volume(seen: &Observation, volume: &Volume) -> Option<Condition> {
    let unknown_replica =
        volume.replicas.iter().any(|replica| replica.status() == ReplicaStatus::Unspecified);
    match volume.state() {
        // The controller continues such a restore by itself, and a stalled job reports if it cannot.
        VolumeState::Populating if crate::restores::is_temporary_claim(&volume.claim) => None,
        VolumeState::Populating if volume.importing && volume.engine_instance.is_empty() => {
            Some(Condition::ImportInterrupted)
        }
        VolumeState::Creating | VolumeState::Populating | VolumeState::Deleting => None,
        _ if unknown_replica => Some(Condition::UnknownState),
        VolumeState::Unspecified => Some(Condition::UnknownState),
        _ if in_sync(volume) == 0 && can_be_salvaged(seen, volume) => {
            Some(Condition::OnlyStaleReplicas)
        }
        _ if in_sync(volume) == 0 => Some(Condition::NoInSyncReplica),
        _ if volume.failed => Some(Condition::VolumeFailed),
        _ if in_sync(volume) >= volume.repl as usize => None,
        _ if eligible_nodes(seen, volume) <= in_sync(volume) => Some(Condition::TooFewNodes),
        // The advice to wait would be wrong.
        _ if seen.stalled_jobs_of(volume).any(|job| job.kind == "rebuild") => None,
        _ => Some(Condition::UnderReplicated),
    }
}

/// Ignores whether the attachment has failed. A failed one may be left over from a completed
/// failover, which only the leader knows.
fn of_attachment(seen: &Observation, attachment: &Attachment) -> Option<Condition> {
    if attachment.unrepairable_blocks > 0 {
        let volume = seen.volume(&attachment.volume_id);
        Some(volume.map_or(Condition::BlocksLost, damage::loss_condition))
    } else if attachment.differing_blocks > 0 {
        Some(Condition::ReplicasDiffer)
    } else if attachment.waiting_writes > 0 {
        Some(Condition::WritesBlocked)
    } else if !attachment.paused.is_empty() {
        Some(Condition::ReplicasNotResponding)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
