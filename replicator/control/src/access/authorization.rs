//! The layer in front of every service. It refuses expired certificates, nodes that are not members, and calls
//! that the caller's role does not permit, and has the calls of administrators recorded.

use crate::access::audit::Audit;
use crate::access::caller::Caller;
use crate::access::members;
use crate::access::permissions::Call;
use crate::node::Node;
use crate::status::denied;
use client::api::EventKind;
use core::task::{Context, Poll};
use credentials::Credentials;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};
use types::ErrorCode;

/// Fails unless `caller` may make the call at `path`.
async fn check(node: &Node, caller: &Caller, path: &str) -> Result<(), Status> {
    let Some(subject) = caller.subject() else { return Ok(()) };
    if caller.has_expired(crate::clock::system_time()) {
        return Err(Status::unauthenticated(format!(
            "the certificate of {caller} has expired; connect again with a new one"
        )));
    }
    let call = Call::at(path);
    let here = node.config.node;
    let state = node.meta.state();
    // A node's own daemon serves it in any case, so that it can detach its volumes and show its status.
    if let Some(other) = caller.node()
        && other != here
        && !call.lists_members()
    {
        if state.removed_nodes.contains(&other) {
            let message = format!("node {other} was removed from the cluster");
            return Err(Status::permission_denied(ErrorCode::NodeRemoved.tag(message)));
        }
        if !call.asks_to_join() {
            members::check_member(node, other).await?;
        }
    }
    if call.is_permitted(subject, here) {
        return Ok(());
    }
    Err(refusal(node, caller, path))
}

/// A user's client connects to the Unix socket without its certificate if that, or the node's, is not valid.
fn refusal(node: &Node, caller: &Caller, path: &str) -> Status {
    let advice = "use an administrator's credentials (docs/tasks/security/grant-access.md)";
    if !matches!(caller, Caller::Local(_)) {
        return denied(format!("{caller} may not call {path}: {advice}"));
    }
    let own = node.credentials.as_ref().and_then(Credentials::current);
    if own.is_some_and(|own| !own.validity().contains(&crate::clock::system_time())) {
        // A client repeats such a call on a new connection.
        return Status::unauthenticated(format!(
            "node {} cannot identify users, because its certificate is not valid by its clock; it \
             renews the certificate as soon as the CA answers",
            node.config.node
        ));
    }
    denied(format!(
        "{caller} may not call {path}: {advice}. If you have passed them, they are not valid by this \
         machine's clock; check it, and run `holdfast cluster renew FILE`"
    ))
}

/// Wraps a service and rejects calls that the caller may not make.
#[derive(Clone)]
pub(crate) struct Allowed<S> {
    inner: S,
    node: Arc<Node>,
}

impl<S> Allowed<S> {
    pub(crate) fn new(inner: S, node: &Arc<Node>) -> Self {
        Self { inner, node: Arc::clone(node) }
    }
}

impl<S: NamedService> NamedService for Allowed<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Allowed<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Error: Send,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<S::Response, S::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        // The call must go to the instance that `poll_ready` has found ready.
        let clone = self.inner.clone();
        let mut inner = core::mem::replace(&mut self.inner, clone);
        let node = Arc::clone(&self.node);
        Box::pin(async move {
            let path = request.uri().path().to_owned();
            let caller = match Caller::in_extensions(request.extensions()) {
                Ok(caller) => caller,
                Err(status) => return Ok(status.into_http()),
            };
            if let Err(refusal) = check(&node, &caller, &path).await {
                if refusal.code() == Code::PermissionDenied {
                    node.events.refusal(EventKind::CallRefused, refusal.message());
                }
                return Ok(refusal.into_http());
            }
            let call = Call::at(&path);
            if !caller.is_administrative() || !call.is_audited() {
                return inner.call(request).await;
            }
            let audit = Audit::begin(node, format!("{caller} called {}", call.name));
            request.extensions_mut().insert(audit.entry());
            let response = inner.call(request).await?;
            // A call that fails before its first response carries the error in its headers.
            audit.finish(Status::from_header_map(response.headers())).await;
            Ok(response)
        })
    }
}
