//! Serves `GET /metrics`. Concurrent requests share one scrape, and there is a minimum interval
//! between scrapes.

use super::access::Access;
use super::scrape::Scrape;
use super::text::CONTENT_TYPE;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use client::Client;
use client::api::RecordActionRequest;
use client::record::{Failover, learn};
use core::time::Duration;
use credentials::Subject;
use listener::Limits;
use monitor::Monitor;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// Minimum interval between scrapes, and the delay before the event stream is reopened.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(500);
/// One request per connection. Only peers that have completed the TLS handshake count as
/// connections, so unauthenticated peers cannot keep Prometheus out.
const LIMITS: Limits = Limits {
    connections: 32,
    pending: 512,
    handshake_timeout: Duration::from_secs(3),
    header_timeout: Duration::from_secs(3),
    keep_alive: None,
    lifetime: Duration::from_secs(20),
    body_bytes: 0,
};
/// Minimum interval between events that record a denied request.
const DENIAL_EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// A request that waits for the rendered metrics.
type Waiter = oneshot::Sender<Bytes>;

/// Serves the metrics of the cluster that `client` connects to. Never returns.
pub async fn serve(socket: TcpListener, access: Access, client: Client, monitor: Monitor) {
    let (requests, waiters) = mpsc::channel(LIMITS.connections);
    let failovers = watch::Sender::default();
    let (refuse, refused) = mpsc::channel(1);
    let handshake = move |stream| {
        let access = access.clone();
        let refuse = refuse.clone();
        async move {
            let (stream, denied) = access.handshake(stream).await?;
            if let Some(subject) = denied {
                let _ = refuse.try_send(subject);
            }
            Ok((stream, denied))
        }
    };
    let router = Router::new().fallback(respond).with_state(requests);
    tokio::join!(
        listener::serve(socket, LIMITS, handshake, router),
        record_denials(&client, refused),
        scrape(&client, waiters, failovers.subscribe(), monitor),
        follow(&client, &failovers),
    );
}

/// Follows the cluster's failover events. Each new stream starts with all events that the node has;
/// steps are deduplicated.
async fn follow(client: &Client, failovers: &watch::Sender<Vec<Failover>>) {
    loop {
        if let Ok(mut events) = client.watch_events(0, "").await {
            while let Ok(Some(event)) = events.message().await {
                failovers.send_if_modified(|all| learn(all, &event));
            }
        }
        sleep(SCRAPE_INTERVAL).await;
    }
}

/// Scrapes when a request is waiting. All requests that wait when it finishes get the same
/// response.
async fn scrape(
    client: &Client,
    mut waiters: mpsc::Receiver<Waiter>,
    failovers: watch::Receiver<Vec<Failover>>,
    monitor: Monitor,
) {
    let mut known = Arc::default();
    while let Some(first) = waiters.recv().await {
        let scrape = Scrape::take(client, known, monitor.latest()).await;
        known = Arc::clone(&scrape.cluster);
        let failovers = failovers.borrow().clone();
        // Rendering a large cluster produces megabytes, and must not block the webhook's
        // threads.
        if let Ok(text) = spawn_blocking(move || Bytes::from(scrape.render(&failovers))).await {
            let _ = first.send(text.clone());
            while let Ok(waiter) = waiters.try_recv() {
                let _ = waiter.send(text.clone());
            }
        }
        sleep(SCRAPE_INTERVAL).await;
    }
}

/// Records denied requests of authenticated subjects. Unauthenticated peers are not recorded,
/// because they must not be able to cause Raft writes.
async fn record_denials(client: &Client, mut refused: mpsc::Receiver<Subject>) {
    while let Some(subject) = refused.recv().await {
        let message = format!(
            "{subject} was denied access to the metrics; see docs/reference/permissions.md"
        );
        if let Err(error) =
            client.record_action(RecordActionRequest { message, ..Default::default() }).await
        {
            tracing::warn!(%error, %subject, "denied access to the metrics, without an event");
        }
        sleep(DENIAL_EVENT_INTERVAL).await;
    }
}

/// Handles every path, so that a denied subject gets 403 whatever it requests.
async fn respond(
    State(requests): State<mpsc::Sender<Waiter>>,
    Extension(denied): Extension<Option<Subject>>,
    uri: Uri,
) -> Response {
    if let Some(subject) = denied {
        let reason = format!("{subject} may not read metrics: see docs/reference/permissions.md\n");
        return (StatusCode::FORBIDDEN, reason).into_response();
    }
    if uri.path() != "/metrics" {
        return (StatusCode::NOT_FOUND, "not found; metrics are at /metrics\n").into_response();
    }
    let (waiter, text) = oneshot::channel();
    // If the send fails, the waiter is dropped and `text` returns an error.
    let _ = requests.send(waiter).await;
    match text.await {
        Ok(text) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
