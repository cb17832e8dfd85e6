#![allow(clippy::unwrap_used)]

use super::*;
use client::api::peer_server::{Peer, PeerServer};
use client::api::{
    AwaitBarrierRequest, AwaitBarrierResponse, ClaimIdentityRequest, ClaimIdentityResponse,
    FinishRevertRequest, FinishRevertResponse, ForwardReadRequest, ForwardReadResponse,
    GetInventoryRequest, GetInventoryResponse, HandOverVolumeRequest, HandOverVolumeResponse,
    HeartbeatRequest, HeartbeatResponse, ProposeRequest, ProposeResponse, RaftResponse,
    RebuildOfflineRequest, RebuildOfflineResponse, RejoinRequest, RejoinResponse, SyncShareRequest,
    SyncShareResponse, TakeSnapshotRequest, TakeSnapshotResponse, YieldVolumeRequest,
    YieldVolumeResponse,
};
use core::sync::atomic::AtomicUsize;
use core::sync::atomic::Ordering::Relaxed;
use credentials::{CertificateAuthority, Subject, TlsIdentity};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Response, Streaming};
use uuid::Uuid;

/// Only ends a hung test.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// A peer that records the messages it receives. It never reads the first N streams, N being the
/// counter.
struct Recorder(mpsc::UnboundedSender<(u64, Vec<u8>)>, AtomicUsize);

#[tonic::async_trait]
impl Peer for Recorder {
    async fn raft(
        &self,
        request: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<RaftResponse>, Status> {
        assert!(request.metadata().get(CLUSTER).is_some());
        let mut messages = request.into_inner();
        if self.1.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            return std::future::pending().await;
        }
        while let Some(message) = messages.message().await? {
            self.0.send((message.from, message.message)).unwrap();
        }
        Ok(Response::new(RaftResponse {}))
    }
    async fn heartbeat(
        &self,
        _: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn propose(
        &self,
        _: Request<ProposeRequest>,
    ) -> Result<Response<ProposeResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn await_barrier(
        &self,
        _: Request<AwaitBarrierRequest>,
    ) -> Result<Response<AwaitBarrierResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn take_snapshot(
        &self,
        _: Request<TakeSnapshotRequest>,
    ) -> Result<Response<TakeSnapshotResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn finish_revert(
        &self,
        _: Request<FinishRevertRequest>,
    ) -> Result<Response<FinishRevertResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn rebuild_offline(
        &self,
        _: Request<RebuildOfflineRequest>,
    ) -> Result<Response<RebuildOfflineResponse>, Status> {
        Err(Status::unimplemented(""))
    }
    async fn rejoin(&self, _: Request<RejoinRequest>) -> Result<Response<RejoinResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn get_inventory(
        &self,
        _: Request<GetInventoryRequest>,
    ) -> Result<Response<GetInventoryResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn claim_identity(
        &self,
        _: Request<ClaimIdentityRequest>,
    ) -> Result<Response<ClaimIdentityResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn sync_share(
        &self,
        _: Request<SyncShareRequest>,
    ) -> Result<Response<SyncShareResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn hand_over_volume(
        &self,
        _: Request<HandOverVolumeRequest>,
    ) -> Result<Response<HandOverVolumeResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn forward_read(
        &self,
        _: Request<ForwardReadRequest>,
    ) -> Result<Response<ForwardReadResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn yield_volume(
        &self,
        _: Request<YieldVolumeRequest>,
    ) -> Result<Response<YieldVolumeResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}

type Received = mpsc::UnboundedReceiver<(u64, Vec<u8>)>;

async fn serve(listener: TcpListener) -> (Received, JoinHandle<()>) {
    serve_but_for(0, listener).await
}

async fn serve_but_for(unread: usize, listener: TcpListener) -> (Received, JoinHandle<()>) {
    let (send, received) = mpsc::unbounded_channel();
    let recorder = Recorder(send, AtomicUsize::new(unread));
    let service = PeerServer::new(recorder).max_decoding_message_size(MAX_STATE);
    let router = tonic::transport::Server::builder().add_service(service);
    let incoming = TcpListenerStream::new(listener);
    // Connections live and die with this runtime task tree.
    let task = tokio::spawn(async move {
        router.serve_with_incoming(incoming).await.unwrap();
    });
    (received, task)
}

fn transport() -> Transport {
    Transport::new(Sender {
        credentials: None,
        cluster: ClusterId(Uuid::from_u128(1)),
        node: NodeId(1),
        address: "127.0.0.1:1".parse().unwrap(),
    })
}

/// Sends messages until one arrives, and returns it.
async fn until_received(transport: &Transport, received: &mut Received) -> (u64, Vec<u8>) {
    let arrival = async {
        loop {
            transport.send(NodeId(2), b"hello".to_vec());
            if let Ok(Some(message)) = timeout(Duration::from_millis(20), received.recv()).await {
                return message;
            }
        }
    };
    timeout(HANG_TIMEOUT, arrival).await.unwrap()
}

#[tokio::test]
async fn messages_arrive_in_order_with_their_sender() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let transport = transport();
    transport.set_peer(NodeId(2), listener.local_addr().unwrap());
    let (mut received, _task) = serve(listener).await;
    assert_eq!(until_received(&transport, &mut received).await, (1, b"hello".to_vec()));
    // The size of a Raft snapshot of a large cluster.
    transport.send(NodeId(2), vec![200; 40 << 20]);
    for number in 0..100u8 {
        transport.send(NodeId(2), vec![number]);
    }
    let mut last = None;
    let mut large = false;
    while last != Some(99) {
        let (_, message) = timeout(HANG_TIMEOUT, received.recv()).await.unwrap().unwrap();
        match message.len() {
            1 => {
                assert!(last.is_none_or(|last| last < message[0]));
                last = Some(message[0]);
            }
            len => large |= len == 40 << 20,
        }
    }
    assert!(large);
}

#[tokio::test]
async fn peer_that_starts_late_or_moves_is_reached() {
    // An address without a listener yet.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let transport = transport();
    transport.set_peer(NodeId(2), address);
    for _ in 0..10_000 {
        transport.send(NodeId(2), vec![0]); // Never blocks, whatever the peer does.
    }
    tokio::time::sleep(RETRY_BACKOFF).await;
    let (mut received, _task) = serve(TcpListener::bind(address).await.unwrap()).await;
    until_received(&transport, &mut received).await;

    let moved = TcpListener::bind("127.0.0.1:0").await.unwrap();
    transport.set_peer(NodeId(2), moved.local_addr().unwrap());
    let (mut received, _moved_task) = serve(moved).await;
    until_received(&transport, &mut received).await;
}

/// A node that is short of CPU time is slow in every handshake, so a new attempt would not help.
#[tokio::test]
async fn peer_with_slow_handshakes_is_reached() {
    let cluster = ClusterId(Uuid::from_u128(1));
    let authority = CertificateAuthority::new(cluster).unwrap();
    let [own, theirs] = [1, 2].map(|node| {
        let pem = authority.issue(cluster, Subject::Node(NodeId(node))).unwrap();
        Credentials::fixed(TlsIdentity::parse(&pem).unwrap())
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let transport =
        Transport::new(Sender { credentials: Some(own), cluster, node: NodeId(1), address });
    transport.set_peer(NodeId(2), address);

    let handshake = async {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            if credentials::accept(&theirs, stream).await.is_ok() {
                return;
            }
        }
    };
    timeout(HANG_TIMEOUT, handshake).await.unwrap();
}

#[tokio::test]
async fn unread_stream_is_replaced() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let transport = transport();
    transport.set_peer(NodeId(2), listener.local_addr().unwrap());
    let (mut received, _task) = serve_but_for(1, listener).await;
    let arrival = async {
        loop {
            transport.send(NodeId(2), vec![7; 64 << 10]);
            if timeout(Duration::from_millis(5), received.recv()).await.is_ok() {
                return;
            }
        }
    };
    timeout(HANG_TIMEOUT, arrival).await.unwrap();
}

#[tokio::test]
async fn unknown_peer_and_own_address_are_ignored() {
    let transport = transport();
    transport.send(NodeId(9), vec![1]);
    transport.set_peer(NodeId(1), "127.0.0.1:1".parse().unwrap());
    assert!(transport.peers.lock().unwrap().is_empty());
}
