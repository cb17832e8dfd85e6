//! `GET /metrics` for whoever may read. However many ask, the cluster is looked at by one at a time, with a pause between.

use super::access::Access;
use super::scrape::Scrape;
use super::text::CONTENT_TYPE;
use client::Client;
use client::api::NoteActionRequest;
use client::record::{Failover, learn};
use core::time::Duration;
use credentials::{Holder, Lobby, Stream};
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Between two looks at the cluster, and before what broke is tried again.
const PAUSE: Duration = Duration::from_millis(500);
/// How long a handshake may take, and then a request to arrive; and a connection in all.
const REQUEST: Duration = Duration::from_secs(3);
const CONNECTION: Duration = Duration::from_secs(20);
/// Connections that are served at a time; more wait in the lobby, with those of strangers.
const CONNECTIONS: usize = 32;
/// Between two events that tell of a refusal.
const QUIET: Duration = Duration::from_secs(60);

/// Somebody who waits for the text.
type Waiter = oneshot::Sender<Bytes>;

/// Serves the metrics of the cluster that `client` reaches, for ever.
pub async fn serve(listener: TcpListener, access: Access, client: Client) {
    let (ask, waiters) = mpsc::channel(CONNECTIONS);
    let failovers = watch::Sender::default();
    let (refuse, refused) = mpsc::channel(1);
    tokio::join!(
        accept(listener, access, ask, refuse),
        tell(&client, refused),
        scrape(&client, waiters, failovers.subscribe()),
        follow(&client, &failovers),
    );
}

/// Follows what the cluster tells of failovers. Each node begins with all that it remembers; no step counts twice.
async fn follow(client: &Client, failovers: &watch::Sender<Vec<Failover>>) {
    loop {
        if let Ok(mut events) = client.watch_events(0, "").await {
            while let Ok(Some(event)) = events.message().await {
                failovers.send_if_modified(|all| learn(all, &event));
            }
        }
        sleep(PAUSE).await;
    }
}

/// Looks when somebody waits; all who wait by the end of it get the same text.
async fn scrape(
    client: &Client,
    mut waiters: mpsc::Receiver<Waiter>,
    failovers: watch::Receiver<Vec<Failover>>,
) {
    let mut known = Arc::default();
    while let Some(first) = waiters.recv().await {
        let scrape = Scrape::take(client, known).await;
        known = Arc::clone(&scrape.cluster);
        let failovers = failovers.borrow().clone();
        // Megabytes for a large cluster, and the failover controller has the same threads.
        if let Ok(text) = spawn_blocking(move || Bytes::from(scrape.render(&failovers))).await {
            for waiter in core::iter::successors(Some(first), |_| waiters.try_recv().ok()) {
                let _ = waiter.send(text.clone());
            }
        }
        sleep(PAUSE).await;
    }
}

/// Records that one of the cluster has asked who may not. Strangers are not recorded: they must not make Raft write.
async fn tell(client: &Client, mut refused: mpsc::Receiver<Holder>) {
    while let Some(holder) = refused.recv().await {
        let message = format!("{holder} asked for metrics, and was refused: see docs/security.md");
        if let Err(error) =
            client.note_action(NoteActionRequest { message, ..Default::default() }).await
        {
            tracing::warn!(%error, %holder, "metrics: a refusal was not recorded");
        }
        sleep(QUIET).await;
    }
}

async fn accept(
    listener: TcpListener,
    access: Access,
    ask: mpsc::Sender<Waiter>,
    refuse: mpsc::Sender<Holder>,
) {
    let (places, mut lobby) = (Arc::new(Semaphore::new(CONNECTIONS)), Lobby::default());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let (access, places, ask) = (access.clone(), Arc::clone(&places), ask.clone());
                let refuse = refuse.clone();
                lobby.seat(async move {
                    let (stream, denied) = match timeout(REQUEST, access.greet(stream)).await {
                        Ok(Ok(greeted)) => greeted,
                        Ok(Err(error)) => return tracing::debug!(%error, "metrics: a stranger"),
                        Err(_) => return,
                    };
                    if let Some(holder) = denied {
                        let _ = refuse.try_send(holder);
                    }
                    let place = places.acquire_owned().await;
                    tokio::spawn(async move {
                        let _ = timeout(CONNECTION, connection(stream, denied, ask)).await;
                        drop(place);
                    });
                });
            }
            Err(error) => {
                tracing::warn!(%error, "metrics: a connection was not accepted");
                sleep(PAUSE).await;
            }
        }
    }
}

async fn connection(stream: Stream, denied: Option<Holder>, ask: mpsc::Sender<Waiter>) {
    let served = http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST)
        .serve_connection(
            TokioIo::new(stream),
            service_fn(|request| respond(request, denied, &ask)),
        );
    if let Err(error) = served.await {
        tracing::debug!(%error, "metrics: a connection ended");
    }
}

async fn respond(
    request: Request<Incoming>,
    denied: Option<Holder>,
    ask: &mpsc::Sender<Waiter>,
) -> Result<Response<Full<Bytes>>, http::Error> {
    let response = Response::builder();
    if let Some(holder) = denied {
        let reason = format!("{holder} may not read metrics: see docs/security.md\n");
        return response.status(StatusCode::FORBIDDEN).body(reason.into());
    }
    if request.uri().path() != "/metrics" {
        return response.status(StatusCode::NOT_FOUND).body("there is only /metrics\n".into());
    }
    let (waiter, text) = oneshot::channel();
    // If it cannot be sent it is dropped, and that shows below.
    let _ = ask.send(waiter).await;
    match text.await {
        Ok(text) => response.header(header::CONTENT_TYPE, CONTENT_TYPE).body(text.into()),
        Err(_) => response.status(StatusCode::INTERNAL_SERVER_ERROR).body(Full::default()),
    }
}
