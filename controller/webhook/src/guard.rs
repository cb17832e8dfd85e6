//! The process of a guard pod (see `drain`). The pod is ready, and thereby protected from eviction,
//! only while a `holdfast-web` pod runs that could allow the eviction.

use core::net::{Ipv6Addr, SocketAddr};
use core::time::Duration;
use std::io;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// The port of the pod's readiness probe.
const READINESS_PORT: u16 = 7431;
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The controllers count as down after this long. It spans many attempts, because the Service keeps
/// the pod of a dead node for a while.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Listens on the readiness port while `controllers` accepts connections.
///
/// # Errors
/// If the port cannot be bound.
pub async fn run_guard(controllers: SocketAddr) -> io::Result<()> {
    loop {
        let socket = listener::bind((Ipv6Addr::UNSPECIFIED, READINESS_PORT).into()).await?;
        let answer_probes = async { while socket.accept().await.is_ok() {} };
        tokio::select! {
            () = answer_probes => {}
            () = until_down(controllers) => {}
        }
        drop(socket);
        while !is_reachable(controllers).await {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

async fn until_down(controllers: SocketAddr) {
    let mut reached = Instant::now();
    while reached.elapsed() < CONTROLLER_TIMEOUT {
        sleep(CHECK_INTERVAL).await;
        if is_reachable(controllers).await {
            reached = Instant::now();
        }
    }
}

async fn is_reachable(address: SocketAddr) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}
