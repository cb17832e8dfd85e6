//! The client's end of the relay. To the kernel, it is an NFS server that never moves.

use crate::exports::Exports;
use crate::protocol::{self, Answer, BUFFER, Connection, HANDSHAKE_TIMEOUT, Hello};
use crate::rpc::{self, Message, NFS_PORT, Scanner};
use core::time::Duration;
use credentials::{Credentials, Stream};
use hostio::namespace::Network;
use nix::sys::socket::{setsockopt, sockopt};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{sleep, timeout};
use types::NodeId;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long the kernel may still connect after the last unmount, to destroy its NFS session.
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the requests of a session go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// They wait, for this reason.
    Wait(String),
    Server(Server),
    /// They fail. This is final.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub node: u64,
    pub name: String,
    pub address: SocketAddr,
    pub hello: Hello,
}

impl Server {
    /// Completes when the route no longer leads here. A new epoch alone, as after a restart of the
    /// server's replicator, keeps the connection: closing it would lose the replies in flight, and a
    /// Ganesha that restarts next would execute their requests again.
    async fn replaced(&self, route: &mut watch::Receiver<Route>) -> Result<(), RecvError> {
        let leads_elsewhere = |route: &Route| match route {
            Route::Server(server) => server.node != self.node || server.address != self.address,
            Route::Wait(_) | Route::Ended => true,
        };
        route.wait_for(leads_elsewhere).await.map(drop)
    }
}

/// Opens connections to servers.
#[derive(Clone, Debug)]
pub struct Dialer {
    pub credentials: Option<Credentials>,
    /// This node's own servers, which are reached without the network.
    pub exports: Exports,
}

impl Dialer {
    pub async fn dial(&self, server: &Server) -> io::Result<Box<dyn Connection>> {
        let mut connection: Box<dyn Connection> = if server.node == server.hello.node {
            let (near, far) = tokio::io::duplex(BUFFER);
            self.exports.admit(server.hello, Box::new(far)).await?;
            Box::new(near)
        } else {
            let node = Some(NodeId(server.node));
            let socket = credentials::connect(None, server.address, node).await?;
            if let Stream::Left(socket) = &socket {
                protocol::configure(socket)?;
            }
            let socket = protocol::buffered(socket);
            let mut stream = credentials::secure(self.credentials.as_ref(), socket, node).await?;
            protocol::send(&mut stream, &server.hello).await?;
            Box::new(stream)
        };
        match protocol::receive(&mut connection).await? {
            Answer::Accepted => Ok(connection),
            Answer::Refused(reason) => Err(io::Error::other(reason)),
        }
    }
}

/// Serves the kernel's one connection in the namespace of a session.
#[derive(Debug)]
pub struct Uplink {
    pub dialer: Dialer,
    pub network: Network,
    pub route: watch::Receiver<Route>,
    /// Receives `Ok` for each new connection to a server, and otherwise why there is none.
    pub link: watch::Sender<Result<(), String>>,
}

impl Uplink {
    /// Runs until the route's sender is dropped and the kernel has disconnected.
    pub async fn run(self) {
        let listener = loop {
            match self.listen() {
                Ok(listener) => break listener,
                Err(_) if self.route.has_changed().is_err() => return,
                Err(error) => self.report(format!("cannot listen for the NFS client: {error}")),
            }
            sleep(RETRY_INTERVAL).await;
        };
        self.follow_route(&listener).await;
        // A session that is dropped without ending belongs to a process that is exiting. Its
        // requests must wait for the next one.
        if *self.route.borrow() != Route::Ended {
            return;
        }
        loop {
            match timeout(LINGER_TIMEOUT, listener.accept()).await {
                Ok(Ok((kernel, _))) => {
                    let _ = fail_requests(kernel).await;
                }
                _ if self.route.has_changed().is_err() => return,
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn listen(&self) -> io::Result<TcpListener> {
        let bind = || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, NFS_PORT));
        let listener = self.network.run(bind)?;
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }

    fn report(&self, reason: String) {
        let _ = self.link.send_replace(Err(reason));
    }

    /// Returns when the session has ended or was dropped.
    async fn follow_route(&self, listener: &TcpListener) {
        let mut route = self.route.clone();
        // The kernel's connection stays open until there is a server again. So the kernel reads the
        // last replies, and its reconnect backoff does not grow.
        let mut kernel = None;
        loop {
            let current = route.borrow_and_update().clone();
            let changed = match current {
                Route::Ended => return,
                Route::Wait(reason) => {
                    self.report(reason);
                    route.changed().await
                }
                Route::Server(server) => tokio::select! {
                    biased;
                    changed = server.replaced(&mut route) => changed,
                    result = self.forward(&server, listener, &mut kernel) => {
                        let Server { name, address, .. } = &server;
                        self.report(match result {
                            Ok(()) => format!("reconnecting to node {name}"),
                            Err(error) => format!("no connection to node {name} at {address}: {error}"),
                        });
                        timeout(RETRY_INTERVAL, route.changed()).await.unwrap_or(Ok(()))
                    }
                },
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn forward(
        &self,
        server: &Server,
        listener: &TcpListener,
        kernel: &mut Option<TcpStream>,
    ) -> io::Result<()> {
        let connection = timeout(HANDSHAKE_TIMEOUT, self.dialer.dial(server)).await??;
        // The kernel resends its requests only on a new connection.
        *kernel = None;
        let _ = self.link.send_replace(Ok(()));
        let kernel = kernel.insert(listener.accept().await?.0);
        kernel.set_nodelay(true)?;
        // Linux reconnects at once after a reset, but may wait 3 s after an orderly close.
        setsockopt(kernel, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?;
        let (from_kernel, to_kernel) = kernel.split();
        let (from_server, to_server) = tokio::io::split(connection);
        tokio::select! {
            result = copy(from_server, to_kernel) => result,
            result = copy(from_kernel, to_server) => result,
        }
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER];
    loop {
        let length = protocol::read_available(&mut from, &mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length]).await?;
        to.flush().await?;
    }
}

/// Answers every call with an error. That frees the processes that wait for a hard mount, drops its
/// dirty pages, and lets it be unmounted.
async fn fail_requests(mut kernel: TcpStream) -> io::Result<()> {
    kernel.set_nodelay(true)?;
    let mut scanner = Scanner::default();
    let mut buffer = Vec::with_capacity(BUFFER);
    while kernel.read_buf(&mut buffer).await? > 0 {
        for message in scanner.scan(&buffer) {
            if let Message::Call(id) = message {
                kernel.write_all(&rpc::failure(id)).await?;
            }
        }
        buffer.clear();
    }
    Ok(())
}
