//! The server's end of the relay. It admits the sessions that Raft lists, and connects them to Ganesha.

use crate::protocol::{self, Answer, BUFFER, Connection, HANDSHAKE_TIMEOUT, Hello};
use crate::records::{Records, source_address};
use crate::rpc::{Message, NFS_PORT, Scanner};
use crate::threads;
use client::api::Share;
use core::time::Duration;
use credentials::{Credentials, HandshakeLimit, Subject};
use hostio::namespace::Network;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OnceCell, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{NodeId, VolumeId};

/// How long a server that stops waits for the requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it then waits for a client to read the last replies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The volumes that this node serves.
#[derive(Clone, Debug, Default)]
pub struct Exports {
    volumes: Arc<Mutex<BTreeMap<VolumeId, Export>>>,
    port: Arc<OnceCell<u16>>,
}

#[derive(Debug)]
struct Export {
    network: Network,
    records: Records,
    epoch: u64,
    share: Share,
    /// One task for each listed session that has connected. Dropping it closes the connection.
    connections: BTreeMap<u64, JoinSet<()>>,
    draining: watch::Sender<bool>,
}

impl Exports {
    fn volumes(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Export>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to listen, unless it does already. Returns the port.
    pub async fn listen(
        &self,
        address: SocketAddr,
        credentials: Option<Credentials>,
    ) -> io::Result<u16> {
        let start = || async {
            let relay = threads::relay()?;
            let listener = relay.spawn(TcpListener::bind(address)).await??;
            let port = listener.local_addr()?.port();
            relay.spawn(self.clone().accept(listener, credentials));
            Ok(port)
        };
        self.port.get_or_try_init(start).await.copied()
    }

    /// Adds the server that listens in `network`. It has no clients until [`Self::update`].
    pub fn open(&self, volume: VolumeId, network: Network, records: Records) {
        let export = Export {
            network,
            records,
            epoch: 0,
            share: Share::default(),
            connections: BTreeMap::new(),
            draining: watch::Sender::new(false),
        };
        self.volumes().insert(volume, export);
    }

    /// Admits the clients of `share`, and disconnects all others. Returns whether a session that is
    /// being fenced had connected: Ganesha may still have its requests.
    pub fn update(&self, volume: VolumeId, epoch: u64, share: &Share) -> bool {
        let mut volumes = self.volumes();
        let Some(export) = volumes.get_mut(&volume) else { return false };
        export.epoch = epoch;
        export.share = share.clone();
        let mut fenced = share.clients.iter().filter(|client| client.fencing);
        let had_connected = fenced.any(|client| export.connections.contains_key(&client.session));
        let sessions = admitted(share);
        export.connections.retain(|session, _| sessions.contains(session));
        had_connected
    }

    /// Closes all connections at once.
    pub fn close(&self, volume: VolumeId) {
        self.volumes().remove(&volume);
    }

    /// Closes all connections once their requests in flight are answered. Otherwise the next server
    /// would execute those again, and a rename, for example, would fail although it was done.
    pub async fn drain(&self, volume: VolumeId) {
        let Some(mut export) = self.volumes().remove(&volume) else { return };
        export.draining.send_replace(true);
        let closed = async {
            for connection in export.connections.values_mut() {
                connection.join_next().await;
            }
        };
        if timeout(DRAIN_TIMEOUT, closed).await.is_err() {
            tracing::warn!(%volume, "stopping the NFS server with requests in flight");
        }
    }

    async fn accept(self, listener: TcpListener, credentials: Option<Credentials>) {
        let mut handshakes = HandshakeLimit::default();
        loop {
            let Ok((socket, peer)) = listener.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let handshake = self.clone().authenticate(socket, credentials.clone());
            handshakes.spawn(async move {
                if let Ok(Err(error)) = timeout(HANDSHAKE_TIMEOUT, handshake).await {
                    tracing::debug!(%peer, %error, "rejected a connection to the relay");
                }
            });
        }
    }

    async fn authenticate(
        self,
        mut socket: TcpStream,
        credentials: Option<Credentials>,
    ) -> io::Result<()> {
        protocol::configure(&socket)?;
        let Some(credentials) = credentials else {
            let hello = protocol::receive(&mut socket).await?;
            return self.admit(hello, Box::new(socket)).await;
        };
        let (mut stream, peer) =
            credentials::accept(&credentials, protocol::buffered(socket)).await?;
        let hello: Hello = protocol::receive(&mut stream).await?;
        if peer.subject != Subject::Node(NodeId(hello.node)) {
            let reason = format!("the certificate is not that of node {}", hello.node);
            return protocol::send(&mut stream, &Answer::Refused(reason)).await;
        }
        self.admit(hello, Box::new(stream)).await
    }

    /// Answers the `hello` of an authenticated node. An accepted connection replaces the session's
    /// previous one.
    pub async fn admit(&self, hello: Hello, mut client: Box<dyn Connection>) -> io::Result<()> {
        let Hello { volume, node, session, epoch } = hello;
        let reason = match self.volumes().get_mut(&volume) {
            None => "its NFS server is not running".to_owned(),
            Some(export) if export.epoch < epoch => format!("it does not serve epoch {epoch}"),
            Some(export) if !export.share.admits(node, session) => {
                format!("it knows no session {session} of node {node}")
            }
            Some(export) => {
                let socket = export.network.run(TcpSocket::new_v4)?;
                socket.bind((source_address(session), 0).into())?;
                let relay =
                    relay(client, socket, export.records.clone(), export.draining.subscribe());
                let mut task = JoinSet::new();
                task.spawn(async move {
                    if let Err(error) = relay.await {
                        tracing::info!(%volume, node, session, %error, "a client's connection ended");
                    }
                });
                export.connections.insert(session, task);
                return Ok(());
            }
        };
        protocol::send(&mut client, &Answer::Refused(reason)).await
    }
}

/// The sessions that may use the share.
pub fn admitted(share: &Share) -> BTreeSet<u64> {
    share.clients.iter().filter(|client| !client.fencing).map(|client| client.session).collect()
}

async fn relay(
    mut client: Box<dyn Connection>,
    socket: TcpSocket,
    records: Records,
    mut draining: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut server = socket.connect((Ipv4Addr::LOCALHOST, NFS_PORT).into()).await?;
    server.set_nodelay(true)?;
    protocol::send(&mut client, &Answer::Accepted).await?;
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = server.split();
    let in_flight = watch::Sender::new(0_usize);

    let requests = async {
        let mut scanner = Scanner::default();
        let mut buffer = vec![0; BUFFER];
        loop {
            let length = tokio::select! {
                biased;
                // Ganesha never executes a request of which it has only a part.
                _ = draining.changed() => break,
                length = protocol::read_available(&mut from_client, &mut buffer) => length?,
            };
            if length == 0 {
                return Ok(());
            }
            for message in scanner.scan(&buffer[..length]) {
                if matches!(message, Message::Call(_)) {
                    in_flight.send_modify(|count| *count += 1);
                }
            }
            to_server.write_all(&buffer[..length]).await?;
        }
        let _ = in_flight.subscribe().wait_for(|count| *count == 0).await;
        io::Result::Ok(())
    };
    let replies = async {
        let mut scanner = Scanner::default();
        let mut buffer = vec![0; BUFFER];
        loop {
            let length = from_server.read(&mut buffer).await?;
            if length == 0 {
                return io::Result::Ok(());
            }
            // Persist before answering: these replies may depend on a change of the records.
            records.persist().await?;
            let messages = scanner.scan(&buffer[..length]);
            // If the device has failed, the client must get its answer from the next server.
            if messages.contains(&Message::StorageError) {
                records.probe().await?;
            }
            to_client.write_all(&buffer[..length]).await?;
            to_client.flush().await?;
            for message in messages {
                if !matches!(message, Message::Call(_)) {
                    in_flight.send_modify(|count| *count = count.saturating_sub(1));
                }
            }
        }
    };
    tokio::select! {
        result = requests => result?,
        result = replies => result?,
    }
    // Closing a socket with unread requests would reset it, and discard the last replies.
    to_client.shutdown().await?;
    let _ = timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut from_client, &mut tokio::io::sink())).await;
    Ok(())
}
