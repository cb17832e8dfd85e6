//! Each limit, over real sockets.
#![allow(clippy::unwrap_used)]

use super::*;
use axum::body::Bytes;
use axum::routing::{get, post};
use core::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};

/// Longer than any test runs.
const NEVER: Duration = Duration::from_secs(3600);
const SHORT: Duration = Duration::from_millis(100);
/// Only ends a test that hangs.
const HANG: Duration = Duration::from_secs(60);
const LIMITS: Limits = Limits {
    connections: 2,
    pending: 8,
    handshake_timeout: NEVER,
    header_timeout: NEVER,
    keep_alive: None,
    lifetime: NEVER,
    body_bytes: 4,
};
const GET: &str = "GET / HTTP/1.1\r\n\r\n";

fn echo() -> Router {
    Router::new().route("/", post(async |body: Bytes| body).get(async || "ok"))
}

/// Starts a server whose handshake consists of reading one byte.
async fn start(limits: Limits, router: Router) -> SocketAddr {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let handshake = |mut stream: TcpStream| async move {
        stream.read_u8().await?;
        Ok((stream, ()))
    };
    tokio::spawn(serve(socket, limits, handshake, router));
    address
}

/// Connects, completes the handshake and sends `request`.
async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(format!("!{request}").as_bytes()).await.unwrap();
    stream
}

/// Everything that the server sends until it closes the connection.
async fn response(mut stream: TcpStream) -> String {
    let mut bytes = Vec::new();
    // A reset also closes the connection.
    let _ = timeout(HANG, stream.read_to_end(&mut bytes)).await.expect("connection stays open");
    String::from_utf8(bytes).unwrap()
}

#[tokio::test]
async fn concurrent_requests_do_not_exceed_the_connection_limit() {
    // Each handler reports that it has started, and runs until the test drops its sender.
    let (started, mut handlers) = mpsc::unbounded_channel();
    let handler = move || async move {
        let (finish, finished) = oneshot::channel::<()>();
        started.send(finish).unwrap();
        let _ = finished.await;
    };
    let address = start(LIMITS, Router::new().route("/", get(handler))).await;
    let mut clients = Vec::new();
    for _ in 0..3 * LIMITS.connections {
        clients.push(send(address, GET).await);
    }
    for _ in 0..3 {
        let mut running = Vec::new();
        for _ in 0..LIMITS.connections {
            running.push(timeout(HANG, handlers.recv()).await.unwrap());
        }
        assert!(timeout(SHORT, handlers.recv()).await.is_err(), "one request too many is running");
    }
    for client in clients {
        assert!(response(client).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn silent_peers_are_dropped_oldest_first_and_do_not_block_others() {
    let address = start(LIMITS, echo()).await;
    let mut silent = VecDeque::new();
    for _ in 0..3 * LIMITS.pending {
        silent.push_back(TcpStream::connect(address).await.unwrap());
    }
    assert!(response(send(address, GET).await).await.starts_with("HTTP/1.1 200"));
    while silent.len() >= LIMITS.pending {
        assert_eq!(response(silent.pop_front().unwrap()).await, "");
    }
}

#[tokio::test]
async fn stalled_connections_time_out() {
    let address = start(Limits { handshake_timeout: SHORT, ..LIMITS }, echo()).await;
    assert_eq!(response(TcpStream::connect(address).await.unwrap()).await, "");

    let no_body = "POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\n";
    for (limits, request) in [
        (Limits { header_timeout: SHORT, ..LIMITS }, "GET / HT"),
        (Limits { header_timeout: SHORT, keep_alive: Some(NEVER), ..LIMITS }, GET),
        (Limits { keep_alive: Some(SHORT), ..LIMITS }, GET),
        (Limits { lifetime: SHORT, ..LIMITS }, no_body),
    ] {
        response(send(start(limits, echo()).await, request).await).await;
    }
}

#[tokio::test]
async fn oversized_body_is_rejected() {
    let address = start(LIMITS, echo()).await;
    for (body, status) in [("1234", "HTTP/1.1 200"), ("12345", "HTTP/1.1 413")] {
        let request = format!("POST / HTTP/1.1\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let response = response(send(address, &request).await).await;
        assert!(response.starts_with(status), "{response}");
    }
}
