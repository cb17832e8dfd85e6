//! Replaces node ids with node names in errors and events.

use crate::node::named;
use crate::raft::MetaHandle;
use client::api::Event;
use core::task::{Context, Poll};
use metadata::State;
use std::borrow::Cow;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use types::{NodeId, VolumeId};

/// Adds the display fields `node_name` and `volume` to an event, and names the nodes in its
/// message.
pub(crate) fn with_names(state: &State, event: Event) -> Event {
    let node = state.nodes.get(&NodeId(event.node));
    let volume = event.volume_id.parse().ok().and_then(|id: VolumeId| state.volumes.get(&id));
    Event {
        node_name: node.map(|node| node.name.clone()).unwrap_or_default(),
        volume: match volume {
            Some(volume) => volume.label().to_owned(),
            None if event.volume.is_empty() => event.volume_id.clone(),
            None => event.volume.clone(),
        },
        message: named(state, &event.message).into_owned(),
        ..event
    }
}

/// Wraps a service so that its errors contain node names.
#[derive(Clone)]
pub(crate) struct Named<S> {
    inner: S,
    meta: MetaHandle,
}

impl<S> Named<S> {
    pub(crate) fn new(inner: S, meta: MetaHandle) -> Self {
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
