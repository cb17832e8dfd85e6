//! Maintains this node's TLS state: renews its certificate, rejects removed nodes and finishes CA
//! rotations (docs/internals/decisions/certificates.md).

use crate::clock::system_time;
use crate::events::Events;
use crate::node::Node;
use crate::raft::MetaHandle;
use client::api::{Notice, Tls, Validity};
use client::ca_rotation::try_finish;
use core::ops::Range;
use core::time::Duration;
use credentials::{Credentials, TlsIdentity, enrolment};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use types::Process;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A warning is raised when a certificate has fewer renewal periods left than this. It is valid for
/// seven.
const WARNING_PERIODS: u32 = 4;
/// The warning about the CA starts this many days before it expires.
const CA_WARNING_DAYS: u64 = 90;

/// Runs forever. Renews the certificate only where the daemon is responsible for that.
pub(crate) async fn maintain(node: Arc<Node>) {
    let Some(credentials) = &node.credentials else { return };
    let checking = async {
        loop {
            check(credentials, node.process, &node.meta, &node.events).await;
            runtime::sleep(crate::clock::until_next(CHECK_INTERVAL)).await;
        }
    };
    tokio::join!(enrolment::renew_forever(credentials.clone()), checking);
}

async fn check(credentials: &Credentials, here: Process, meta: &MetaHandle, events: &Events) {
    let state = meta.state();
    credentials.removed_nodes().replace(state.removed_nodes.iter().copied().collect());
    if let Some(notice) = credentials.current().and_then(|now| overdue(&now, system_time())) {
        events.report(notice);
    }
    if let Some(notice) = credentials.current().and_then(|now| ca_expiring(&now, system_time())) {
        events.report(notice);
    }
    if !credentials.is_rotating_ca() {
        return;
    }
    // A daemon starts from an old state, which may lack members. A state that records this run of
    // the daemon is newer than its start.
    let fresh = state.nodes.get(&here.node).is_some_and(|own| own.process == here.run);
    let complete =
        fresh && state.membership.voters.iter().all(|voter| state.nodes.contains_key(voter));
    let others = state.nodes.values().filter(|other| other.node != here.node);
    let others = others.map(|other| (other.node, other.control_address.clone())).collect();
    if try_finish(credentials, others, complete).await {
        let message =
            "all nodes have certificates from the new CA; the previous CA is no longer trusted";
        events.local(client::api::EventKind::CaRotated, None, None, message);
    }
}

fn overdue(identity: &TlsIdentity, now: SystemTime) -> Option<Notice> {
    let left = identity.expires_at().duration_since(now).unwrap_or_default();
    let days = left.as_secs() / 86_400;
    // With certificates that last for years, half the lifetime is too early for a warning.
    (left <= identity.renewal_interval() * WARNING_PERIODS && days < 30).then(|| Notice {
        reason: "CertificateNotRenewed".into(),
        message: format!("this node's certificate expires in {days} days and has not been renewed; without it the node cannot connect to the cluster. See docs/reference/certificates.md"),
        warning: true,
        ..Notice::default()
    })
}

/// Unlike a node's certificate, the CA is not renewed automatically.
fn ca_expiring(identity: &TlsIdentity, now: SystemTime) -> Option<Notice> {
    let days =
        identity.ca_validity().end.duration_since(now).unwrap_or_default().as_secs() / 86_400;
    (days < CA_WARNING_DAYS).then(|| Notice {
        reason: "CaExpiring".into(),
        message: format!(
            "the cluster's CA expires in {days} days; rotate it as in \
             docs/tasks/security/rotate-ca.md"
        ),
        warning: true,
        ..Notice::default()
    })
}

/// For GetNode.
pub(crate) fn describe(credentials: &Credentials) -> Option<Tls> {
    let identity = credentials.current()?;
    Some(Tls {
        ca: identity.ca().to_owned(),
        expires_unix_seconds: seconds(identity.expires_at()),
        begins_unix_seconds: seconds(identity.validity().start),
        renewal_overdue: overdue(&identity, system_time()).is_some(),
        ca_expires_soon: ca_expiring(&identity, system_time()).is_some(),
        trusts_previous_ca: identity.previous_ca_expires_at().is_some(),
    })
}

/// When this node's certificate and its CA are valid.
pub(crate) struct Validities {
    pub(crate) certificate: Validity,
    pub(crate) ca: Validity,
}

/// For GetStatistics.
pub(crate) fn validities(credentials: &Credentials) -> Option<Validities> {
    let identity = credentials.current()?;
    Some(Validities {
        certificate: validity(identity.validity()),
        ca: validity(identity.ca_validity()),
    })
}

fn validity(valid: Range<SystemTime>) -> Validity {
    Validity {
        not_before_unix_seconds: seconds(valid.start),
        not_after_unix_seconds: seconds(valid.end),
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use credentials::{CertificateAuthority, Subject};
    use types::ClusterId;

    #[test]
    fn warning_starts_eight_days_before_expiry_and_ninety_for_the_ca() {
        let cluster = ClusterId::default();
        let pem = CertificateAuthority::new(cluster)
            .unwrap()
            .issue(cluster, Subject::Controller)
            .unwrap();
        let identity = TlsIdentity::parse(&pem).unwrap();
        let warns = |day: u64| {
            overdue(&identity, SystemTime::now() + Duration::from_secs(day * 86_400)).is_some()
        };
        assert_eq!([0, 5, 6, 15].map(warns), [false, false, true, true]);
        let warns_of_ca = |day: u64| {
            ca_expiring(&identity, SystemTime::now() + Duration::from_secs(day * 86_400)).is_some()
        };
        assert_eq!([0, 3559, 3561, 4000].map(warns_of_ca), [false, false, true, true]);
    }
}
