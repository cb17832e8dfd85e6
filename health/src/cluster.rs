//! The findings about nodes, pools, the quorum and volumes.

use crate::condition::Condition;
use crate::contents::NEARLY_FULL_PERCENT;
use crate::filesystems::of_filesystems;
use crate::finding::{Finding, MAX_NAMED, abridged};
use crate::kubernetes::Kubernetes;
use crate::observation::{Observation, awaiting_failover, in_sync, label};
use crate::{certificates, damage, installation, paths, roots, speed};
use client::api::{
    Attachment, GetNodeResponse, Node, NodeState, Pool, PoolMode, PoolState, RaftRole,
    ReplicaStatus, StalledJob, Volume, VolumeState,
};
use std::collections::BTreeMap;
use types::ErrorCode;

/// Replaces the remedy for a node that is down, where its removal would be refused.
const BRING_BACK: &str =
    "Start NODE or its replicator, repair its network, or put its disk into a new node.";
/// Replaces the remedy for a missing leader while a quorum is running, where a recovery could split the cluster.
const REPAIR_NETWORK: &str = "Enough voters are running. Repair the network between them, and check that the disks of \
    their Raft logs respond. They then elect a leader by themselves.";

/// Replaces that remedy while a node still knows a leader, which may only be slow.
const CHECK_AGAIN: &str = "A node still knows a leader, which may only be slow or unreachable from here. Check again, \
    and use `--timeout` to wait longer.";

/// Replaces the advice to drain the pool of a bad disk, once that has been done.
const REMOVE_POOL: &str =
    "The pool on this disk is drained. Run `holdfast pool remove NODE PATH`, and replace the disk.";

impl Finding {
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
        let mut finding = Self::new(Condition::JobStalled, text);
        if !job.volume_id.is_empty() {
            finding.volumes.push(job.volume_id.clone());
        }
        finding
    }

    /// One finding for all `volumes` that are in `condition`.
    fn of_volumes(seen: &Observation, condition: Condition, volumes: Vec<String>) -> Self {
        let names = volumes.iter().map(|id| seen.volume_name(id));
        let names = abridged(names);
        let mut finding = Self::new(condition, format!("{}: {names}", condition.cause().symptom));
        let deleted = seen.cluster.deleted_volumes.iter();
        let deleted: Vec<&str> =
            deleted.filter(|volume| volumes.contains(&volume.volume_id)).map(label).collect();
        if !deleted.is_empty() {
            finding.text +=
                &format!("; only snapshots are left of {}", abridged(deleted.into_iter()));
        }
        let known: Vec<&Volume> = volumes.iter().filter_map(|id| seen.volume(id)).collect();
        if condition.is_about_loss() && !known.is_empty() {
            finding.next = damage::remedy(seen, &known);
            for volume in known.iter().filter(|volume| volume.has_lost_blocks()).take(MAX_NAMED) {
                finding.text +=
                    &format!("; {} has lost {}", label(volume), damage::describe_losses(volume));
            }
        }
        if volumes.len() == 1 {
            finding.next = finding.next.replace("VOLUME", &names);
        }
        Self { volumes, ..finding }
    }

    fn of_blocked_rebuild(volume: &Volume) -> Option<Self> {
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

/// All findings but those about single claims and pods, [arranged](roots::arrange).
pub(crate) fn findings(seen: &Observation, kubernetes: &Kubernetes) -> Vec<Finding> {
    if let Some(finding) = overriding(seen) {
        return vec![finding];
    }
    let mut findings = installation::of_stuck_pods(seen, kubernetes);
    if findings.is_empty() || seen.is_reachable() {
        findings.extend(quorum(seen));
    }
    findings.extend(installation::findings(seen, kubernetes));
    findings.extend(certificates::findings(seen));
    for node in &seen.cluster.nodes {
        findings.extend(about_node(seen, node));
    }
    findings.extend(paths::broken(seen).map(|path| path.finding(seen)));
    let of_volumes = about_volumes(seen, &findings);
    findings.extend(of_volumes);
    roots::arrange(findings)
}

fn about_node(seen: &Observation, node: &Node) -> Vec<Finding> {
    let mut findings = of_pools(seen, node);
    findings.extend(speed::of_links(seen, node));
    findings.extend(lost_devices(seen, node));
    findings.extend(superseded_devices(seen, node));
    let found = of_node(seen, node)
        .into_iter()
        .chain(missing_data(seen, node))
        .chain(unmoved_pods(seen, node))
        .chain(duplicates(seen, node))
        .chain(recent_panic(seen, node))
        .chain(of_filesystems(seen, node))
        .chain(orphans(seen, node));
    for (condition, text) in found {
        let mut finding = Finding::new(condition, text);
        if condition == Condition::NodeDown && !is_removable(seen, node) {
            finding.next = BRING_BACK.to_owned();
        }
        findings.push(finding.on(node));
    }
    findings
}

/// The findings about volumes, each with the index of its direct cause in `causes`.
fn about_volumes(seen: &Observation, causes: &[Finding]) -> Vec<Finding> {
    let cause_of =
        |id: &str, condition| roots::cause_of_volume(causes, seen.volume(id)?, condition);
    let mut findings = of_stalled_jobs(&seen.cluster.stalled_jobs);
    findings.extend(seen.cluster.volumes.iter().filter_map(Finding::of_blocked_rebuild));
    for finding in &mut findings {
        if let [volume] = &finding.volumes[..] {
            finding.caused_by = cause_of(volume, finding.condition);
        }
    }
    for (condition, volumes) in of_volumes(seen) {
        let mut by_cause = BTreeMap::<Option<usize>, Vec<String>>::new();
        for volume in volumes {
            by_cause.entry(cause_of(&volume, condition)).or_default().push(volume);
        }
        for (caused_by, volumes) in by_cause {
            findings.push(Finding { caused_by, ..Finding::of_volumes(seen, condition, volumes) });
        }
    }
    findings
}

fn lost_devices(seen: &Observation, node: &Node) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, reason) in seen.report(node.node).into_iter().flat_map(|report| &report.lost_devices) {
        let name = seen.volume_name(id);
        let text = format!("the device of {name} on {} fails all I/O: {reason}", node.name);
        let finding = Finding::new(Condition::DeviceLost, text).naming("NODE", &node.name);
        findings.push(Finding { volumes: vec![id.clone()], ..finding.naming("VOLUME", name) });
    }
    findings.sort_by(|one, other| one.text.cmp(&other.text));
    findings
}

/// After a failover, the volume is in use elsewhere, and the old device is of no interest. After a
/// recovery it is detached, and its user is still on the old device.
fn superseded_devices(seen: &Observation, node: &Node) -> Vec<Finding> {
    let Some(report) = seen.report(node.node) else { return Vec::new() };
    let mut findings = Vec::new();
    for attachment in report.attachments.iter().filter(|attachment| attachment.failed) {
        let id = &attachment.volume_id;
        let is_detached =
            seen.volume(id).is_some_and(|volume| volume.state() == VolumeState::Detached);
        if is_detached && report.dead_mounts.iter().all(|mount| mount.volume_id != *id) {
            let name = seen.volume_name(id);
            let text = format!(
                "the device of {name} on {} fails all I/O: {}",
                node.name, attachment.reason
            );
            let finding =
                Finding::new(Condition::DeviceSuperseded, text).naming("NODE", &node.name);
            findings.push(Finding { volumes: vec![id.clone()], ..finding.naming("VOLUME", name) });
        }
    }
    findings
}

fn missing_data(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let report = seen.report(node.node).filter(|report| !report.suspended.is_empty())?;
    let first = report.pools.first()?;
    let is_closed = |pool: &Pool| pool.bytes == 0 && pool.state() != PoolState::InService;
    let text = format!("node {} has neither its Raft log nor its pool: {}", node.name, first.error);
    (!report.halted && report.pools.iter().all(is_closed)).then_some((Condition::DataMissing, text))
}

/// A finding for each of the first few jobs, and one for all others.
fn of_stalled_jobs(jobs: &[StalledJob]) -> Vec<Finding> {
    let (first, others) = jobs.split_at(jobs.len().min(MAX_NAMED));
    let mut findings: Vec<_> = first.iter().map(Finding::of_stalled_job).collect();
    if !others.is_empty() {
        let subjects = abridged(others.iter().map(|job| job.subject.as_str()));
        let text = format!("further jobs make no progress: {subjects}");
        let volumes = others.iter().flat_map(|job| Finding::of_stalled_job(job).volumes).collect();
        findings.push(Finding { volumes, ..Finding::new(Condition::JobStalled, text) });
    }
    findings
}

/// A problem that makes working nodes look dead, so that any other advice would be wrong.
fn overriding(seen: &Observation) -> Option<Finding> {
    let finding =
        |condition: Condition| Some(Finding::new(condition, condition.cause().symptom.to_owned()));
    let reports = || seen.reports.values().flatten();
    let errors = || seen.reports.values().filter_map(|report| report.as_ref().err());
    if seen.on_removed_node
        || errors().any(|error| ErrorCode::find(error) == Some(ErrorCode::NodeRemoved))
    {
        return finding(Condition::OnRemovedNode);
    }
    if let Some(GetNodeResponse { name, split_from, .. }) =
        reports().find(|report| !report.split_from.is_empty())
    {
        let text =
            format!("split brain: {name} was recovered separately from {}", split_from.join(", "));
        return Some(Finding::new(Condition::SplitBrain, text));
    }
    let locked_out = seen.without_credentials && reports().any(|report| report.tls.is_some());
    if locked_out && errors().next().is_some() {
        return finding(Condition::NoCredentials);
    }
    None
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

fn quorum(seen: &Observation) -> Option<Finding> {
    if !seen.is_reachable() {
        let error = seen.leader_error.as_deref().unwrap_or("no node responds");
        if certificates::is_about_validity(error) {
            let text = format!("the cluster cannot be reached because of a certificate: {error}");
            let finding = Finding::new(Condition::CertificateInvalid, text);
            return Some(finding.naming("NODE", "this machine and the nodes"));
        }
        let condition = match ErrorCode::find(error) {
            Some(ErrorCode::PermissionDenied) => Condition::AccessDenied,
            _ => Condition::Unreachable,
        };
        return Some(Finding::new(condition, format!("{}: {error}", condition.cause().symptom)));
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
            return Some(Finding::new(condition, text));
        }
        let responding = voters.filter(|node| seen.report(node.node).is_some()).count();
        let text = format!(
            "no leader responds, so volumes cannot be checked; {responding} of {all} voters respond"
        );
        let finding = Finding::new(Condition::NoLeader, text);
        let next = if knows_leader {
            CHECK_AGAIN.to_owned()
        } else if responding > all / 2 {
            REPAIR_NETWORK.to_owned()
        } else {
            finding.next
        };
        return Some(Finding { next, ..finding });
    }
    if all == 2 {
        return Some(Finding::new(Condition::TwoVoters, "neither of the two voters may go down"));
    }
    let up = voters.filter(|node| node.state() == NodeState::Up).count();
    let text = format!("the quorum is at risk: only {up} of {all} voters are up");
    (up < all && up == all / 2 + 1).then(|| Finding::new(Condition::QuorumAtRisk, text))
}

fn unmoved_pods(seen: &Observation, node: &Node) -> Option<(Condition, String)> {
    let volumes = awaiting_failover(&seen.cluster, node);
    if volumes.is_empty() {
        return None;
    }
    let claims = abridged(volumes.into_iter().map(label));
    Some((
        Condition::PodsNotMoved,
        format!("the pods of {claims} were on {}, and do not run elsewhere yet", node.name),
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
        _ if node.restarting => (Condition::NodeNotReady, format!("node {name} is restarting")),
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
fn of_pools(seen: &Observation, node: &Node) -> Vec<Finding> {
    let report = seen
        .report(node.node)
        .filter(|report| report.suspended.is_empty() && node.state() != NodeState::Down);
    let pools = report.map_or(&[][..], |report| &report.pools);
    let mut findings = Vec::new();
    for pool in pools {
        let name = pool.label(&node.name, pools);
        let is_open = matches!(pool.state(), PoolState::InService | PoolState::Unreliable);
        let slow = speed::of_disk(seen, node, pool, &name).filter(|_| is_open);
        findings.extend(slow.map(|finding| about_pool(finding, node, pool)));
        let Some((condition, text)) = of_pool(&name, pool) else { continue };
        let mut finding = Finding::new(condition, text);
        if matches!(condition, Condition::PoolFull | Condition::PoolNearlyFull)
            && let Some(contents) = seen.pool_contents.get(&pool.pool_id)
        {
            finding.text += &format!(" ({})", contents.describe());
            finding.next = contents.advice(pool);
        }
        findings.push(about_pool(finding, node, pool));
    }
    findings
}

fn about_pool(mut finding: Finding, node: &Node, pool: &Pool) -> Finding {
    use Condition::{DiskSlow, DiskStalled, DiskUnreliable};
    if matches!(finding.condition, DiskSlow | DiskStalled | DiskUnreliable)
        && is_drained(node, pool)
    {
        finding.next = REMOVE_POOL.to_owned();
    }
    let path = if pool.found_at.is_empty() { &pool.path } else { &pool.found_at };
    Finding { pool: Some(pool.pool_id.clone()), ..finding.on(node).naming("PATH", path) }
}

/// Only the leader's list of the pools of `node` counts their replicas.
fn is_drained(node: &Node, pool: &Pool) -> bool {
    let listed = node.pools.iter().find(|listed| listed.pool_id == pool.pool_id);
    listed.is_some_and(|listed| listed.mode() == PoolMode::Draining && listed.replica_count == 0)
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
        _ if !pool.found_at.is_empty() => {
            (Condition::PoolMoved, format!("the pool of {name} is now at {}", pool.found_at))
        }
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
    let is_in_use = !attachment.failed && !attachment.migrated_away;
    if attachment.unrepairable_blocks > 0 {
        let volume = seen.volume(&attachment.volume_id);
        Some(volume.map_or(Condition::BlocksLost, damage::loss_condition))
    } else if attachment.waiting_writes > 0 {
        Some(Condition::WritesBlocked)
    } else if !attachment.paused.is_empty() {
        Some(Condition::ReplicasNotResponding)
    } else if is_in_use && attachment.size_bytes < attachment.volume_bytes {
        Some(Condition::DeviceNotExpanded)
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
