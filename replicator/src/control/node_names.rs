//! Replaces node ids with node names in errors and events.

use crate::meta::MetaHandle;
use client::api::Event;
use core::task::{Context, Poll};
use metadata::State;
use std::borrow::Cow;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use types::{NodeId, VolumeId};

/// The prefix of a node id in a message.
const BEFORE: &str = "node ";

/// Replaces the id of each known node in `text` with its name.
pub(super) fn named<'t>(state: &State, text: &'t str) -> Cow<'t, str> {
    let mut result = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(BEFORE) {
        let (before, after) = rest.split_at(at + BEFORE.len());
        let digits = after.find(|c: char| !c.is_ascii_digit()).unwrap_or(after.len());
        let (number, next) = after.split_at(digits);
        let ends = !next.starts_with(|c: char| c.is_alphanumeric() || c == '-');
        let node = number.parse().ok().filter(|_| ends).and_then(|id| state.nodes.get(&NodeId(id)));
        result += before;
        result += node.map_or(number, |node| &node.name);
        rest = next;
    }
    if result.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(result + rest) }
}

/// Adds the display fields `node_name` and `volume` to an event, and names the nodes in its
/// message.
pub(super) fn with_names(state: &State, event: Event) -> Event {
    let node = state.nodes.get(&NodeId(event.node));
    let volume = event.volume_id.parse().ok().and_then(|id: VolumeId| state.volumes.get(&id));
    let called = |volume: &metadata::Volume| {
        let known = [&volume.claim, &volume.name].into_iter().find(|name| !name.is_empty());
        known.cloned().unwrap_or_default()
    };
    Event {
        node_name: node.map(|node| node.name.clone()).unwrap_or_default(),
        volume: volume.map_or_else(|| event.volume_id.clone(), called),
        message: named(state, &event.message).into_owned(),
        ..event
    }
}

/// Wraps a service so that its errors contain node names.
#[derive(Clone)]
pub(super) struct Named<S> {
    inner: S,
    meta: MetaHandle,
}

impl<S> Named<S> {
    pub(super) fn new(inner: S, meta: MetaHandle) -> Self {
        Self { inner, meta }
    }
}

impl<S: NamedService> NamedService for Named<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Named<S>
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
        let answer = self.inner.call(request);
        let meta = self.meta.clone();
        Box::pin(async move {
            let answer = answer.await?;
            // A unary call carries its error in the headers.
            let Some(status) = Status::from_header_map(answer.headers()) else { return Ok(answer) };
            let state = meta.state();
            let Cow::Owned(message) = named(&state, status.message()) else { return Ok(answer) };
            let details = status.details().to_vec().into();
            let metadata = status.metadata().clone();
            let status =
                Status::with_details_and_metadata(status.code(), message, details, metadata);
            Ok(status.into_http())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use metadata::Command;

    #[test]
    fn node_ids_are_replaced_with_names() {
        let mut state = State::default();
        for (node, name) in [(1, "n3"), (12, "db-12")] {
            let name = name.to_owned();
            let control_address = format!("10.0.0.{node}:7420");
            let add = Command::AddNode { node: NodeId(node), name, control_address };
            assert!(state.apply(node, 1, 0, &add).outcome.is_ok());
        }
        for (text, wanted) in [
            (
                "volume v is attached to node 1, which is up",
                "volume v is attached to node n3, which is up",
            ),
            ("node 12: node 1", "node db-12: node n3"),
            ("node 2 is down", "node 2 is down"),
            ("node 1a, node 1-2, node , node", "node 1a, node 1-2, node , node"),
            ("no leader", "no leader"),
        ] {
            assert_eq!(named(&state, text), wanted);
        }
    }
}
