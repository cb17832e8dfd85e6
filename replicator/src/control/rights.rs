//! Who may call what (docs/security.md has the same table).
//!
//! Whoever opens the Unix socket is root on this machine. Over TCP a certificate says who is there. A node may do what its
//! root could do by hand, and speaks for itself only (see `peer`); what holds on one machine is that machine's business.

use super::events::Events;
use super::node::Node;
use crate::meta::MetaHandle;
use core::task::{Context, Poll};
use credentials::Holder;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use types::NodeId;

/// How a node learns that it was removed.
const ASKED: &str = "/GetCluster";

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Root on this machine.
    Local,
    /// Somebody with a certificate of the cluster.
    Known(Holder),
    /// Whoever reaches the port of a cluster that has no certificates, or is being taken over.
    Anybody,
}

impl Caller {
    /// Whether this may be `node` that speaks.
    pub fn speaks_for(self, node: NodeId) -> bool {
        match self {
            Self::Known(holder) => holder == Holder::Node(node),
            Self::Local | Self::Anybody => true,
        }
    }
}

/// Calls of Control that concern the machine on which they are made, whoever is root elsewhere.
const LOCAL: &[&str] =
    &["AttachVolume", "LiftLimits", "NoteDeadMounts", "Report", "SyncFilesystems"];
/// Calls of Control that change nothing, and show no log or configuration.
const LOOK: &[&str] = &[
    "GetAttachment",
    "GetCapacity",
    "GetCluster",
    "GetNode",
    "GetSnapshot",
    "GetStatistics",
    "GetVolume",
    "ListSnapshots",
    "ListVolumes",
    "WatchEvents",
];
/// What the CSI controller and its web page need besides.
const CONTROLLER: &[&str] = &[
    "CreateSnapshot",
    "CreateVolume",
    "DeleteSnapshot",
    "DeleteVolume",
    "ExpandVolume",
    "ModifyVolume",
    "MoveReplica",
    "NoteAction",
    "ResizeDevice",
];
/// What the failover controller needs besides. It fences in Kubernetes; in Raft only the leader does (R7).
const FAILOVER: &[&str] = &["NoteFailover", "RemoveNode"];

/// Whether `caller` may make the call at `path`, like `/holdfast.control.v1.Control/GetVolume`.
fn may(caller: Caller, path: &str) -> bool {
    let (service, call) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    let peer = service.ends_with(".Peer");
    let looks_or = |more: &[&str]| !peer && (LOOK.contains(&call) || more.contains(&call));
    match caller {
        Caller::Local | Caller::Anybody => true,
        Caller::Known(Holder::Node(_)) => peer || !LOCAL.contains(&call),
        Caller::Known(Holder::Administrator) => !peer && !LOCAL.contains(&call),
        Caller::Known(Holder::Controller) => looks_or(CONTROLLER),
        Caller::Known(Holder::Failover) => looks_or(FAILOVER),
        Caller::Known(Holder::Observer) => looks_or(&[]),
        Caller::Known(Holder::Scraper) => false,
    }
}

/// A service that is asked only what the caller may ask.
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
            Some(Caller::Known(Holder::Node(node)))
                if self.meta.state().retired.contains(node) && !path.ends_with(ASKED) =>
            {
                return Some(format!("node {node} was removed from the cluster"));
            }
            // Only root on this machine has its key.
            Some(Caller::Known(Holder::Node(node))) if *node == self.here => return None,
            Some(caller) if may(*caller, path) => return None,
            Some(Caller::Known(holder)) => holder.to_string(),
            _ => "a caller without a name".to_owned(),
        };
        Some(format!("{who} may not call {path}: see docs/security.md"))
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
                self.events.refusal("call_refused", &message);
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
    fn everybody_may_do_what_his_part_is() {
        use Holder::{Administrator, Controller, Failover, Observer, Scraper};
        let all = [Holder::Node(NodeId(3)), Administrator, Controller, Failover, Observer, Scraper];
        // x: may, in the order of `all`.
        for (wanted, service, calls) in [
            ("x-----", "Peer", "Raft Propose Heartbeat"),
            ("x-----", "Peer", "TakeSnapshot FillVolume TendVolume YieldVolume"),
            ("xxxxx-", "Control", "GetCluster GetNode GetCapacity GetStatistics WatchEvents"),
            ("xxxxx-", "Control", "GetVolume ListVolumes GetAttachment GetSnapshot ListSnapshots"),
            ("xxx---", "Control", "CreateVolume DeleteVolume ModifyVolume ExpandVolume"),
            ("xxx---", "Control", "CreateSnapshot DeleteSnapshot"),
            ("xxx---", "Control", "ResizeDevice MoveReplica NoteAction"),
            ("xx-x--", "Control", "NoteFailover RemoveNode"),
            ("xx----", "Control", "AddNode ChangeKey CompareReplicas DetachVolume GetDiagnostics"),
            ("------", "Control", "AttachVolume LiftLimits NoteDeadMounts Report SyncFilesystems"),
        ] {
            for call in calls.split(' ') {
                let path = format!("/holdfast.control.v1.{service}/{call}");
                let cell = |holder| if may(Caller::Known(holder), &path) { 'x' } else { '-' };
                assert_eq!(String::from_iter(all.map(cell)), wanted, "{path}");
                assert!(may(Caller::Local, &path));
            }
        }
        let node = Caller::Known(all[0]);
        assert!(node.speaks_for(NodeId(3)) && !node.speaks_for(NodeId(4)));
    }
}
