//! Authorizes each RPC by the caller's identity (docs/security.md has the same table).
//!
//! Only root on this machine can open the Unix socket. Over TCP, the certificate identifies the
//! caller. A node may do what its root user could do by hand, and acts only on its own behalf (see
//! `peer`). Calls that affect only one machine must come from that machine.

use super::events::Events;
use super::node::Node;
use crate::meta::MetaHandle;
use client::api::EventKind;
use core::task::{Context, Poll};
use credentials::Subject;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use types::{ErrorCode, NodeId, VolumeId};

/// The one call that a removed node may still make, which is how it learns of its removal.
const ALLOWED_AFTER_REMOVAL: &str = "/GetCluster";

/// The identity of a connection's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Root on this machine.
    Local,
    /// A client with a certificate of the cluster.
    Known(Subject),
    /// Any TCP client of a cluster that runs without certificates.
    Unauthenticated,
}

impl Caller {
    /// Whether this caller, which may restore at all, may restore `volume`.
    pub fn may_restore(self, volume: VolumeId) -> bool {
        !matches!(self, Self::Known(Subject::Restorer(own)) if own != volume)
    }

    /// Whether this caller may act on behalf of `node`.
    pub fn speaks_for(self, node: NodeId) -> bool {
        match self {
            Self::Known(subject) => subject == Subject::Node(node),
            Self::Local | Self::Unauthenticated => true,
        }
    }
}

/// Control calls that are only accepted from this machine.
const LOCAL: &[&str] =
    &["AttachVolume", "IsEmpty", "LiftLimits", "ReportDeadMounts", "Report", "SyncFilesystems"];
/// Control calls that change nothing and reveal no log or configuration.
const READ_ONLY: &[&str] = &[
    "GetAttachment",
    "GetCapacity",
    "GetCluster",
    "GetGroupSnapshot",
    "GetNode",
    "GetSnapshot",
    "GetStatistics",
    "GetVolume",
    "ListSnapshots",
    "ListVolumes",
    "WatchEvents",
];
/// Additional calls for the CSI controller and the web UI.
const CONTROLLER: &[&str] = &[
    "CreateGroupSnapshot",
    "CreateSnapshot",
    "CreateVolume",
    "DeleteGroupSnapshot",
    "DeleteSnapshot",
    "DeleteVolume",
    "ExpandVolume",
    "ListRanges",
    "ModifyVolume",
    "MoveReplica",
    "RecordAction",
    "RecordBackup",
    "RecordBinding",
    "ReportJobs",
    "ResizeDevice",
    "RevertVolume",
    "SetPoolMode",
];
/// Additional calls for the failover controller.
const FAILOVER: &[&str] = &["FenceVolume", "RecordFailover", "RemoveNode"];
/// All calls of a backup's data mover.
const MOVER: &[&str] = &["DescribeSnapshot", "ListRanges", "ReadSnapshot"];
/// All calls of a restore's data mover. See also [`Caller::may_restore`].
const RESTORER: &[&str] = &["GetVolume", "RestoreVolume"];

/// Whether `caller` may make the call at `path`, like `/holdfast.control.v1.Control/GetVolume`.
fn may(caller: Caller, path: &str) -> bool {
    let (service, call) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    let peer = service.ends_with(".Peer");
    let read_only_or = |more: &[&str]| !peer && (READ_ONLY.contains(&call) || more.contains(&call));
    match caller {
        Caller::Local | Caller::Unauthenticated => true,
        Caller::Known(Subject::Node(_)) => peer || !LOCAL.contains(&call),
        Caller::Known(Subject::Administrator) => !peer && !LOCAL.contains(&call),
        Caller::Known(Subject::Controller) => read_only_or(CONTROLLER),
        Caller::Known(Subject::Failover) => read_only_or(FAILOVER),
        Caller::Known(Subject::Observer) => read_only_or(&[]),
        Caller::Known(Subject::Mover) => !peer && MOVER.contains(&call),
        Caller::Known(Subject::Restorer(_)) => !peer && RESTORER.contains(&call),
        Caller::Known(Subject::Scraper) => false,
    }
}

/// Wraps a service and rejects calls that the caller may not make.
#[derive(Clone)]
pub(super) struct Allowed<S> {
    inner: S,
    here: NodeId,
    events: Events,
    meta: MetaHandle,
}

impl<S> Allowed<S> {
    pub(super) fn new(inner: S, node: &Node) -> Self {
        let (events, meta) = (node.events.clone(), node.meta.clone());
        Self { inner, here: node.config.node, events, meta }
    }

    /// Why `caller` may not make the call at `path`, if so.
    fn refusal(&self, caller: Option<&Caller>, path: &str) -> Option<String> {
        let who = match caller {
            Some(Caller::Known(Subject::Node(node)))
                if self.meta.state().removed_nodes.contains(node)
                    && !path.ends_with(ALLOWED_AFTER_REMOVAL) =>
            {
                return Some(
                    ErrorCode::NodeRemoved.tag(format!("node {node} was removed from the cluster")),
                );
            }
            // Only root on this machine has its key.
            Some(Caller::Known(Subject::Node(node))) if *node == self.here => return None,
            Some(caller) if may(*caller, path) => return None,
            Some(Caller::Known(subject)) => subject.to_string(),
            _ => "an unidentified caller".to_owned(),
        };
        Some(
            ErrorCode::PermissionDenied
                .tag(format!("{who} may not call {path}: see docs/security.md")),
        )
    }
}

impl<S: NamedService> NamedService for Allowed<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Allowed<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path();
        match self.refusal(request.extensions().get(), path) {
            None => Box::pin(self.inner.call(request)),
            Some(message) => {
                self.events.refusal(EventKind::CallRefused, &message);
                let refused = Status::permission_denied(message).into_http();
                Box::pin(async move { Ok(refused) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each cell of the table in docs/security.md.
    #[test]
    fn each_role_may_make_only_its_calls() {
        use Subject::{Administrator, Controller, Failover, Observer, Scraper};
        let all = [
            Subject::Node(NodeId(3)),
            Administrator,
            Controller,
            Failover,
            Observer,
            Scraper,
            Subject::Mover,
            Subject::Restorer(VolumeId::default()),
        ];
        // An x means allowed; the columns follow `all`.
        for (wanted, service, calls) in [
            ("x-------", "Peer", "Raft Propose Heartbeat AwaitBarrier ClaimIdentity"),
            ("x-------", "Peer", "TakeSnapshot FinishRevert RebuildOffline YieldVolume"),
            ("xxxxx---", "Control", "GetCluster GetNode GetCapacity GetStatistics WatchEvents"),
            ("xxxxx---", "Control", "ListVolumes GetAttachment GetSnapshot ListSnapshots"),
            ("xxx-----", "Control", "CreateVolume DeleteVolume ModifyVolume ExpandVolume"),
            ("xxx-----", "Control", "RevertVolume CreateSnapshot DeleteSnapshot"),
            ("xxx-----", "Snapshots", "CreateGroupSnapshot DeleteGroupSnapshot"),
            ("xxxxx--x", "Control", "GetVolume"),
            ("xxx---x-", "Snapshots", "ListRanges"),
            ("xx----x-", "Transfer", "DescribeSnapshot ReadSnapshot"),
            ("xx-----x", "Transfer", "RestoreVolume"),
            ("xxx-----", "Transfer", "RecordBackup ReportJobs"),
            ("xxxxx---", "Snapshots", "GetGroupSnapshot"),
            ("xxx-----", "Control", "ResizeDevice MoveReplica RecordAction RecordBinding"),
            (
                "xx------",
                "Salvage",
                "SyncCatalog PlanSalvage SalvageVolume AdoptOrphan DeleteOrphan",
            ),
            ("xx------", "Control", "ReplaceDisk FinalizeUpgrade"),
            ("xx------", "Pools", "AddPool RemovePool"),
            ("xxx-----", "Pools", "SetPoolMode"),
            ("xx------", "Transfer", "ExportImage ImportImage"),
            ("xx-x----", "Control", "RecordFailover RemoveNode"),
            (
                "xx------",
                "Control",
                "AddNode ChangeKey CompareReplicas DetachVolume GetDiagnostics",
            ),
            (
                "--------",
                "Control",
                "AttachVolume IsEmpty LiftLimits ReportDeadMounts Report SyncFilesystems",
            ),
        ] {
            for call in calls.split(' ') {
                let path = format!("/holdfast.control.v1.{service}/{call}");
                let cell = |subject| if may(Caller::Known(subject), &path) { 'x' } else { '-' };
                assert_eq!(String::from_iter(all.map(cell)), wanted, "{path}");
                assert!(may(Caller::Local, &path));
            }
        }
        let node = Caller::Known(all[0]);
        assert!(node.speaks_for(NodeId(3)) && !node.speaks_for(NodeId(4)));
    }
}
