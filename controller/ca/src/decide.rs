//! Decides who gets which certificate, and for how long. It does no I/O.

#[cfg(test)]
mod tests;

use crate::names::{ADMISSIONS, CA_OBJECT, WORKLOAD_SIGNER};
use crate::node_ids::{ClaimError, NodeIds};
use core::time::Duration;
use credentials::{Request, Subject, Terms, USER_SIGNER};
use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use std::collections::BTreeMap;
use thiserror::Error;
use types::ClusterId;

const NODE_ACCOUNT: &str = "holdfast-node";
const CONTROLLER_ACCOUNT: &str = "holdfast-controller";
const WEB_ACCOUNT: &str = "holdfast-web";
/// The `extra` key in which the API server records the node of the requesting pod.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";
/// How long a user keeps access after RBAC has withdrawn it.
const MAX_USER_LIFETIME: Duration = Duration::from_secs(3600);
const MAX_JOB_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

/// The roles of users, highest first, with the verb on `clusters.holdfast.dev` that grants each.
pub const USER_ROLES: [(Subject, &str); 3] = [
    (Subject::Administrator, "administer"),
    (Subject::Operator, "operate"),
    (Subject::Observer, "view"),
];

/// What the CA knows beside the request.
pub struct Facts<'a> {
    /// Holdfast's namespace.
    pub namespace: &'a str,
    pub cluster: ClusterId,
    /// The entries of the ConfigMap [`ADMISSIONS`].
    pub admissions: &'a BTreeMap<String, String>,
    /// The highest of [`USER_ROLES`] that RBAC grants to the requester.
    pub user_role: Option<Subject>,
}

/// The certificate to issue.
#[derive(Debug)]
pub struct Grant {
    pub subject: Subject,
    pub terms: Terms,
}

/// Why a request is denied. The requester sees the message.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum Denial {
    #[error("the request names no node or role of Holdfast")]
    NoSubject,
    #[error(
        "{requester} may not request the certificate of {subject}; see \
         docs/reference/certificates.md"
    )]
    Role { requester: String, subject: Subject },
    #[error(
        "{0} has no role in Holdfast; bind the ClusterRole holdfast-administrator or holdfast-observer to this user"
    )]
    NoUserRole(String),
    #[error(
        "the request is not for cluster {0}, which Secret {CA_OBJECT} names; see \
         docs/tasks/recover/rebuilt-kubernetes.md"
    )]
    OtherCluster(ClusterId),
    #[error("Kubernetes did not record the requesting node; accepted: the token of a pod")]
    NoNode,
    #[error(
        "node {0} is revoked in ConfigMap {ADMISSIONS}; once it can be trusted again, run `holdfast node admit {0}`"
    )]
    Revoked(String),
    #[error("spec.expirationSeconds is missing; accepted: the time until the Job's deadline")]
    NoDeadline,
    #[error(transparent)]
    NodeId(#[from] ClaimError),
}

/// The Kubernetes node that the requesting pod runs on.
pub fn node_of(request: &CertificateSigningRequestSpec) -> Option<&str> {
    Some(request.extra.as_ref()?.get(NODE_NAME)?.first()?)
}

/// Whether an entry of [`ADMISSIONS`] is `revoked`. So is any other word, because a typing error must not
/// leave the node in. An admission has the form `CLUSTER/ID`.
fn is_revocation(entry: &str) -> bool {
    !entry.is_empty() && !entry.contains('/')
}

/// Decides about `request`. A node's id is recorded in `node_ids`, which the caller must store before
/// it hands out the certificate.
pub fn decide(
    request: &CertificateSigningRequestSpec,
    facts: &Facts<'_>,
    node_ids: &mut NodeIds,
) -> Result<Grant, Denial> {
    let pem = String::from_utf8_lossy(&request.request.0);
    let (cluster, subject) = Request::subject(&pem).ok_or(Denial::NoSubject)?;
    let requester = request.username.clone().unwrap_or_default();
    let seconds = request.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    let lifetime = seconds.map(Duration::from_secs);
    let node = node_of(request);
    let admission = node.and_then(|node| facts.admissions.get(node)).map_or("", String::as_str);
    if let Some(node) = node
        && is_revocation(admission)
    {
        return Err(Denial::Revoked(node.to_owned()));
    }

    let account = requester.strip_prefix(&format!("system:serviceaccount:{}:", facts.namespace));
    match (request.signer_name.as_str(), account, subject) {
        // A role that is bound to all service accounts must not reach Holdfast's own.
        (USER_SIGNER, Some(NODE_ACCOUNT | CONTROLLER_ACCOUNT | WEB_ACCOUNT), _) => {
            Err(Denial::Role { requester, subject })
        }
        // A user need not know the cluster's id, and gets less than requested if RBAC says so.
        (USER_SIGNER, _, Subject::Administrator | Subject::Operator | Subject::Observer) => {
            let highest = facts.user_role.ok_or_else(|| Denial::NoUserRole(requester.clone()))?;
            let rank = |role| USER_ROLES.iter().position(|(known, _)| *known == role);
            let subject = if rank(subject) < rank(highest) { highest } else { subject };
            let lifetime = lifetime.unwrap_or(MAX_USER_LIFETIME).min(MAX_USER_LIFETIME);
            Ok(Grant { subject, terms: Terms { name: Some(requester), lifetime: Some(lifetime) } })
        }
        (WORKLOAD_SIGNER, Some(_), _) if cluster != facts.cluster => {
            Err(Denial::OtherCluster(facts.cluster))
        }
        (WORKLOAD_SIGNER, Some(NODE_ACCOUNT), Subject::Node(id)) => {
            let node = node.ok_or(Denial::NoNode)?;
            node_ids.claim(cluster, id, node, admission)?;
            Ok(Grant { subject, terms: Terms { name: Some(node.to_owned()), lifetime: None } })
        }
        (WORKLOAD_SIGNER, Some(CONTROLLER_ACCOUNT), Subject::Controller | Subject::Failover)
        | (WORKLOAD_SIGNER, Some(WEB_ACCOUNT), Subject::Web) => {
            Ok(Grant { subject, terms: Terms::default() })
        }
        (
            WORKLOAD_SIGNER,
            Some(CONTROLLER_ACCOUNT),
            Subject::GroupMover(_) | Subject::Restorer(_),
        ) => {
            let lifetime = lifetime.ok_or(Denial::NoDeadline)?.min(MAX_JOB_LIFETIME);
            Ok(Grant { subject, terms: Terms { name: None, lifetime: Some(lifetime) } })
        }
        _ => Err(Denial::Role { requester, subject }),
    }
}
