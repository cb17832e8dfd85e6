//! The table of who gets which certificate.
#![allow(clippy::unwrap_used)]

use super::*;
use Subject::{
    Administrator, Controller, Failover, GroupMover, Mover, Observer, Operator, Restorer, Scraper,
    Web,
};
use k8s_openapi::ByteString;
use types::{GroupSnapshotId, NodeId, VolumeId};

const NODE: &str = "system:serviceaccount:storage:holdfast-node";
const CONTROLLER: &str = "system:serviceaccount:storage:holdfast-controller";
const WEB: &str = "system:serviceaccount:storage:holdfast-web";
const NODE_1: Subject = Subject::Node(NodeId(1));
static NO_ADMISSIONS: BTreeMap<String, String> = BTreeMap::new();

fn request(signer: &str, requester: &str, subject: Subject) -> CertificateSigningRequestSpec {
    CertificateSigningRequestSpec {
        request: ByteString(Request::new(ClusterId::default(), subject).unwrap().pem.into()),
        signer_name: signer.to_owned(),
        username: Some(requester.to_owned()),
        extra: Some([(NODE_NAME.to_owned(), vec!["n1".to_owned()])].into()),
        expiration_seconds: Some(600),
        ..CertificateSigningRequestSpec::default()
    }
}

/// RBAC allows everything.
fn facts() -> Facts<'static> {
    Facts {
        namespace: "storage",
        cluster: ClusterId::default(),
        admissions: &NO_ADMISSIONS,
        user_role: Some(Administrator),
    }
}

fn decided(request: &CertificateSigningRequestSpec, facts: &Facts<'_>) -> Result<Grant, Denial> {
    decide(request, facts, &mut NodeIds::default())
}

#[test]
fn each_requester_gets_only_its_own_roles() {
    let subjects = [
        NODE_1,
        Controller,
        Failover,
        GroupMover(GroupSnapshotId::default()),
        Restorer(VolumeId::default()),
        Web,
        Administrator,
        Operator,
        Observer,
        Scraper,
        Mover,
    ];
    // An x means granted; the columns follow `subjects`.
    for (expected, signer, requester) in [
        ("x----------", WORKLOAD_SIGNER, NODE),
        ("-xxxx------", WORKLOAD_SIGNER, CONTROLLER),
        ("-----x-----", WORKLOAD_SIGNER, WEB),
        ("-----------", WORKLOAD_SIGNER, "system:serviceaccount:shop:holdfast-node"),
        ("-----------", WORKLOAD_SIGNER, "system:serviceaccount:storage:default"),
        ("-----------", WORKLOAD_SIGNER, "system:node:n1"),
        ("-----------", WORKLOAD_SIGNER, "holdfast-node"),
        ("------xxx--", USER_SIGNER, "alice"),
        ("-----------", USER_SIGNER, NODE),
        ("-----------", USER_SIGNER, CONTROLLER),
        ("-----------", USER_SIGNER, WEB),
    ] {
        let cells =
            subjects.map(|subject| match decided(&request(signer, requester, subject), &facts()) {
                Ok(grant) if grant.subject == subject => 'x',
                Ok(_) => '?',
                Err(_) => '-',
            });
        assert_eq!(String::from_iter(cells), expected, "{requester} at {signer}");
    }
}

#[test]
fn user_gets_no_more_than_rbac_allows() {
    let request = request(USER_SIGNER, "alice", Administrator);
    for role in [Operator, Observer] {
        let grant = decided(&request, &Facts { user_role: Some(role), ..facts() }).unwrap();
        assert_eq!((grant.subject, grant.terms.name.as_deref()), (role, Some("alice")));
    }
    let denied = decided(&request, &Facts { user_role: None, ..facts() });
    assert_eq!(denied.err(), Some(Denial::NoUserRole("alice".into())));
}

#[test]
fn lifetime_depends_on_the_role() {
    let user = request(USER_SIGNER, "alice", Administrator);
    let job = request(WORKLOAD_SIGNER, CONTROLLER, Restorer(VolumeId::default()));
    let node = request(WORKLOAD_SIGNER, NODE, NODE_1);
    for (request, expiration_seconds, expected) in [
        (&user, None, Ok(Some(3600))),
        (&user, Some(600), Ok(Some(600))),
        (&user, Some(i32::MAX), Ok(Some(3600))),
        (&job, None, Err(Denial::NoDeadline)),
        (&job, Some(40 * 86_400), Ok(Some(40 * 86_400))),
        (&job, Some(i32::MAX), Ok(Some(365 * 86_400))),
        (&node, Some(i32::MAX), Ok(None)),
    ] {
        let request = CertificateSigningRequestSpec { expiration_seconds, ..request.clone() };
        let seconds = |grant: Grant| grant.terms.lifetime.map(|lifetime| lifetime.as_secs());
        assert_eq!(decided(&request, &facts()).map(seconds), expected, "{:?}", request.username);
    }
}

#[test]
fn no_pod_on_a_revoked_node_gets_a_certificate() {
    let admissions = [("n1".to_owned(), "Revoked".to_owned())].into();
    let facts = Facts { admissions: &admissions, ..facts() };
    for (requester, subject) in [(NODE, NODE_1), (CONTROLLER, Failover)] {
        let denied = decided(&request(WORKLOAD_SIGNER, requester, subject), &facts);
        assert_eq!(denied.err(), Some(Denial::Revoked("n1".into())));
    }
}

#[test]
fn node_must_be_named_and_of_this_cluster() {
    let mut request = request(WORKLOAD_SIGNER, NODE, NODE_1);
    assert_eq!(decided(&request, &facts()).unwrap().terms.name.as_deref(), Some("n1"));
    let cluster = "5c1e3b1a-0000-4000-8000-000000000001".parse().unwrap();
    assert_eq!(
        decided(&request, &Facts { cluster, ..facts() }).err(),
        Some(Denial::OtherCluster(cluster))
    );
    request.extra = None;
    assert_eq!(decided(&request, &facts()).err(), Some(Denial::NoNode));
}
