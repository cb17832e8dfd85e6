//! Names the disks and links that hold volumes back, with their figures.

use crate::condition::Condition;
use crate::finding::Finding;
use crate::observation::Observation;
use client::api::{Attachment, Link, Node, Pool, ReplicaRole, ReplicaStatus};

/// A request that has waited this long is stalled. It is the least `disk` timeout.
const STALLED_US: u64 = 4_000_000;
/// On a slow disk, a request at the end of the queue takes several times as long as the others.
const STALLED_ON_SLOW_DISK_US: u64 = 20_000_000;
/// A link is slow if its round trip takes this long, and this many times as long as expected.
const SLOW_ROUND_TRIP_US: u64 = 10_000;
const SLOW_FACTOR: u64 = 10;

/// For example `0.3 ms`, `700 ms` or `4.2 s`.
fn time(microseconds: u64) -> String {
    match microseconds {
        ..10_000 => format!("{:.1} ms", microseconds as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", microseconds / 1000),
        _ => format!("{:.1} s", microseconds as f64 / 1e6),
    }
}

/// The finding about an open `pool` of `node`, which is called `name`, if its disk is slow or stalls.
pub(crate) fn of_disk(seen: &Observation, node: &Node, pool: &Pool, name: &str) -> Option<Finding> {
    let latency = pool.latency?;
    let limit = if latency.slow { STALLED_ON_SLOW_DISK_US } else { STALLED_US };
    if latency.waiting_us >= limit {
        let text = format!("the disk of {name} has not answered for {}", time(latency.waiting_us));
        return Some(Finding::new(Condition::DiskStalled, text));
    }
    if latency.slow {
        let mut text =
            format!("the disk of {name} takes {} for a request", time(latency.recent_us));
        text += &comparison(latency.usual_us, other_disk(seen, pool));
        let attachments = seen.reports.values().flatten().flat_map(|report| &report.attachments);
        let users = attachments.filter(|attachment| uses_pool(seen, attachment, node, pool));
        return Some(holding_back(seen, Condition::DiskSlow, text, users.collect()));
    }
    let is_resyncing =
        seen.cluster.volumes.iter().flat_map(|volume| &volume.replicas).any(|replica| {
            replica.pool_id == pool.pool_id && replica.status() == ReplicaStatus::Rebuilding
        });
    if latency.stalled_us == 0 || !is_resyncing {
        return None;
    }
    let text =
        format!("the disk of {name} stalled for {}, and answers again", time(latency.stalled_us));
    Some(Finding::new(Condition::DiskStalled, text))
}

/// Another disk or link to compare with.
struct Peer<'o> {
    node: &'o str,
    microseconds: u64,
}

fn comparison(usual_us: u64, peer: Option<Peer<'_>>) -> String {
    let mut figures = Vec::new();
    if usual_us > 0 {
        figures.push(format!("{} before", time(usual_us)));
    }
    if let Some(Peer { node, microseconds }) = peer {
        figures.push(format!("{} for {node}", time(microseconds)));
    }
    if figures.is_empty() { String::new() } else { format!(", against {}", figures.join(" and ")) }
}

/// The slowest disk that is not slow.
fn other_disk<'o>(seen: &'o Observation, pool: &Pool) -> Option<Peer<'o>> {
    let mut peers = Vec::new();
    for node in &seen.cluster.nodes {
        for other in seen.report(node.node).into_iter().flat_map(|report| &report.pools) {
            let latency = other.latency.unwrap_or_default();
            if other.pool_id != pool.pool_id && !latency.slow && latency.recent_us > 0 {
                peers.push(Peer { node: &node.name, microseconds: latency.recent_us });
            }
        }
    }
    peers.into_iter().max_by_key(|peer| peer.microseconds)
}

fn has_member_on(attachment: &Attachment, node: u64) -> bool {
    attachment.replicas.iter().any(|own| own.node == node && own.role() == ReplicaRole::Member)
}

/// Only the leader knows in which of a node's pools a replica is, and a summary lists few volumes.
fn uses_pool(seen: &Observation, attachment: &Attachment, node: &Node, pool: &Pool) -> bool {
    let replicas = seen.volume(&attachment.volume_id).map(|volume| &volume.replicas);
    has_member_on(attachment, node.node)
        && replicas.is_none_or(|all| all.iter().any(|replica| replica.pool_id == pool.pool_id))
}

/// A finding about the volumes of `users`, which also has the latency of the slowest.
fn holding_back(
    seen: &Observation,
    condition: Condition,
    mut text: String,
    mut users: Vec<&Attachment>,
) -> Finding {
    let recent_us = |attachment: &Attachment| attachment.latency.unwrap_or_default().recent_us;
    users.sort_by_key(|attachment| core::cmp::Reverse(recent_us(attachment)));
    if let Some(slowest) = users.first().filter(|slowest| recent_us(slowest) > 0) {
        let name = seen.volume_name(&slowest.volume_id);
        text += &format!("; a request to {name} takes {}", time(recent_us(slowest)));
    }
    let volumes = users.iter().map(|attachment| attachment.volume_id.clone()).collect();
    Finding { volumes, ..Finding::new(condition, text) }
}

/// The slow and the lossy links over which `from` sends the writes of its volumes.
pub(crate) fn of_links(seen: &Observation, from: &Node) -> Vec<Finding> {
    let Some(report) = seen.report(from.node) else { return Vec::new() };
    let mut findings = Vec::new();
    for link in &report.links {
        let Some(to) = seen.cluster.nodes.iter().find(|node| node.node == link.node) else {
            continue;
        };
        let users =
            report.attachments.iter().filter(|attachment| has_member_on(attachment, to.node));
        let users = Vec::from_iter(users);
        let path = format!("the link from {} to {}", from.name, to.name);
        let peer = other_link(seen, &report.links, to);
        let (condition, text) = if users.is_empty() {
            continue;
        } else if link.loss_per_mille > 0 {
            let percent = f64::from(link.loss_per_mille) / 10.0;
            (Condition::LinkLossy, format!("{path} loses {percent:.1} % of its packets"))
        } else if from.zone == to.zone && is_slow(link, peer.as_ref()) {
            // A link that has been slow from the start has no better past.
            let was_better = 2 * link.best_round_trip_us < link.round_trip_us;
            let figures = comparison(if was_better { link.best_round_trip_us } else { 0 }, peer);
            let round_trip = time(link.round_trip_us);
            (Condition::LinkSlow, format!("{path} takes {round_trip} for a round trip{figures}"))
        } else {
            continue;
        };
        findings.push(holding_back(seen, condition, text, users).naming("NODE", &to.name));
    }
    findings
}

/// The fastest of `links` that does not lead to `to`.
fn other_link<'o>(seen: &'o Observation, links: &[Link], to: &Node) -> Option<Peer<'o>> {
    let others = links.iter().filter(|link| link.node != to.node && link.round_trip_us > 0);
    let fastest = others.min_by_key(|link| link.round_trip_us)?;
    let node = seen.cluster.nodes.iter().find(|node| node.node == fastest.node)?;
    Some(Peer { node: &node.name, microseconds: fastest.round_trip_us })
}

fn is_slow(link: &Link, peer: Option<&Peer<'_>>) -> bool {
    let expected = peer.map_or(u64::MAX, |peer| peer.microseconds).min(link.best_round_trip_us);
    link.round_trip_us >= SLOW_ROUND_TRIP_US.max(expected.saturating_mul(SLOW_FACTOR))
}
