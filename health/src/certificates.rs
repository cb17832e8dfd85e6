//! Finds wrong clocks, and certificates that are not valid or soon will not be.

use crate::condition::Condition;
use crate::finding::Finding;
use crate::observation::{Observation, period};
use client::api::{GetNodeResponse, Node};

/// Certificates and backups tolerate five minutes, and an observation may take one.
const MAX_SKEW_MS: u64 = 120_000;

pub(crate) fn findings(seen: &Observation) -> Vec<Finding> {
    let mut findings = Vec::new();
    let true_offset = common_offset(seen);
    for node in &seen.cluster.nodes {
        let found = match seen.reports.get(&node.node) {
            Some(Ok(report)) => {
                vec![
                    wrong_clock(seen, node, report, true_offset),
                    of_certificate(seen, node, report),
                ]
            }
            Some(Err(error)) => vec![of_handshake(node, error)],
            None => Vec::new(),
        };
        findings.extend(found.into_iter().flatten().map(|finding| finding.on(node)));
    }
    if seen.reports.values().flatten().flat_map(|report| &report.tls).any(|tls| tls.ca_expires_soon)
    {
        findings.push(Finding::new(Condition::CaExpiring, Condition::CaExpiring.cause().symptom));
    }
    findings
}

/// How far the node's clock is ahead of the observer's. Release 0.4.0 does not report its clock.
fn offset(seen: &Observation, report: &GetNodeResponse) -> Option<i64> {
    (report.unix_ms > 0).then(|| report.unix_ms.wrapping_sub(seen.unix_ms).cast_signed())
}

/// The median of all clocks, including the observer's. It takes three to tell which one is wrong.
fn common_offset(seen: &Observation) -> Option<i64> {
    let mut offsets = vec![0];
    offsets.extend(seen.reports.values().flatten().filter_map(|report| offset(seen, report)));
    offsets.sort_unstable();
    let middle = offsets.get((offsets.len() - 1) / 2..=offsets.len() / 2)?;
    middle.iter().copied().min_by_key(|offset| offset.unsigned_abs()).filter(|_| offsets.len() >= 3)
}

fn wrong_clock(
    seen: &Observation,
    node: &Node,
    report: &GetNodeResponse,
    true_offset: Option<i64>,
) -> Option<Finding> {
    let error = offset(seen, report)?.saturating_sub(true_offset?);
    let direction = if error > 0 { "ahead of" } else { "behind" };
    let amount = period(error.unsigned_abs());
    let text = format!("the clock of {} is {amount} {direction} the others", node.name);
    (error.unsigned_abs() > MAX_SKEW_MS).then(|| Finding::new(Condition::ClockWrong, text))
}

fn of_certificate(seen: &Observation, node: &Node, report: &GetNodeResponse) -> Option<Finding> {
    let tls = report.tls.as_ref()?;
    let now = if report.unix_ms > 0 { report.unix_ms } else { seen.unix_ms };
    let begins = tls.begins_unix_seconds.saturating_mul(1000);
    let expires = tls.expires_unix_seconds.saturating_mul(1000);
    let (condition, state) = if now > expires {
        (Condition::CertificateInvalid, format!("expired {} ago", period(now - expires)))
    } else if now < begins {
        (Condition::CertificateInvalid, format!("is valid only in {}", period(begins - now)))
    } else if tls.renewal_overdue {
        (Condition::CertificateNotRenewed, format!("expires in {}", period(expires - now)))
    } else {
        return None;
    };
    Some(Finding::new(condition, format!("the certificate of {} {state}", node.name)))
}

/// Whether rustls, at either end, has refused a certificate for its dates. Its errors have no code.
pub(crate) fn is_about_validity(error: &str) -> bool {
    ["certificate expired", "certificate not valid yet", "CertificateExpired"]
        .iter()
        .any(|words| error.contains(words))
}

fn of_handshake(node: &Node, error: &str) -> Option<Finding> {
    let text = format!("node {} cannot be reached because of a certificate: {error}", node.name);
    is_about_validity(error).then(|| Finding::new(Condition::CertificateInvalid, text))
}
