//! Probes the data ports of the other nodes. [`policy::paths`] chooses the nodes and interprets the
//! results, which heartbeats, `status` and the metrics then report. [`policy::links`] keeps the speed of
//! the paths that work.

use super::server::use_small_frames;
use client::api::{BrokenPath, ClusterView, Link, NodeState, PathFault};
use control::{DataStream, Node, Paths};
use core::net::SocketAddr;
use core::time::Duration;
use data::DataHandle;
use futures::future::join_all;
use hostio::tcp_info::TcpInfo;
use policy::links::{self, Links, Segments};
use policy::paths::{
    COMPARISON_TIMEOUT, Checker, Comparison, Fault, Finding, PROBE_TIMEOUT, ROUND_INTERVAL,
    diagnose,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use tokio::net::TcpSocket;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};
use types::NodeId;
use wire::Frame;

/// The result of checking a path once.
struct Checked {
    finding: Finding,
    /// Known only if the path works.
    round_trip: Option<Duration>,
}

/// Checks a few paths in each round, forever.
pub(super) async fn run(node: Arc<Node>, data: DataHandle, paths: Arc<Paths>) {
    let mut checker = Checker::default();
    let mut links = Links::default();
    let mut rounds = tokio::time::interval(ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let peers = checker.next_round(&node.meta.state(), node.config.node);
        let results = join_all(peers.iter().map(|to| check(&node, *to))).await;
        let mut round_trips = Vec::new();
        for (peer, result) in peers.into_iter().zip(results) {
            let Checked { finding, round_trip } = result.unwrap_or_else(|error| {
                tracing::warn!(%peer, %error, "cannot check the data path");
                Checked { finding: Finding::Inconclusive, round_trip: None }
            });
            round_trips.extend(round_trip.map(|time| (peer, time)));
            let has_changed = checker.record(peer, finding);
            if !has_changed {
                continue;
            }
            match finding {
                Finding::Broken(fault) => tracing::warn!(%peer, ?fault, "the data path is broken"),
                _ => tracing::info!(%peer, "the data path works again"),
            }
        }
        paths.broken.send_replace(checker.faults().map(broken_path).collect());
        links.record(&segments(&data).await, &round_trips);
        paths.links.send_replace(links.iter().map(link).collect());
    }
}

/// The totals of the data threads' connections, by peer.
async fn segments(data: &DataHandle) -> BTreeMap<NodeId, Segments> {
    let mut totals = BTreeMap::<NodeId, Segments>::new();
    for thread in data.threads() {
        let Ok(statistics) = thread.statistics().await else { continue };
        for (peer, connection) in statistics.connections {
            let total = totals.entry(peer).or_default();
            total.sent += u64::from(connection.sent);
            total.received += u64::from(connection.received);
            total.lost += u64::from(connection.lost);
        }
    }
    totals
}

/// Checks the port of each pool. An error is one of this node, and says nothing about the path.
async fn check(node: &Node, to: NodeId) -> io::Result<Checked> {
    let peer = node.meta.state().nodes.get(&to).cloned().ok_or(ErrorKind::AddrNotAvailable)?;
    let of_pools = peer.pools.iter().filter(|pool| !pool.is_out()).map(|pool| &pool.data_address);
    let addresses: BTreeSet<_> = of_pools.chain([&peer.data_address]).collect();
    let mut checked = Checked { finding: Finding::Works, round_trip: None };
    for address in addresses {
        checked =
            check_port(node, to, address.parse().or(Err(ErrorKind::AddrNotAvailable))?).await?;
        if checked.finding != Finding::Works {
            break;
        }
    }
    Ok(checked)
}

async fn check_port(node: &Node, to: NodeId, address: SocketAddr) -> io::Result<Checked> {
    let socket = || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let fault = match probe(node, socket()?, to, address, deadline).await {
        Ok(time) => return Ok(Checked { finding: Finding::Works, round_trip: Some(time) }),
        Err(fault) => fault,
    };
    let small = socket()?;
    use_small_frames(&small)?;
    let (small_frames, peer_answers, peer_is_up) = tokio::join!(
        probe(node, small, to, address, Instant::now() + COMPARISON_TIMEOUT),
        answers(node, to),
        is_up(node, to),
    );
    let comparison = Comparison { small_frames: small_frames.map(drop), peer_answers, peer_is_up };
    Ok(Checked { finding: diagnose(fault, comparison), round_trip: None })
}

/// Exchanges a [`Frame::Probe`] with node `to`, on a new connection like that of an engine. Returns the
/// round-trip time as the kernel has measured it, which a lack of CPU time does not prolong.
async fn probe(
    node: &Node,
    socket: TcpSocket,
    to: NodeId,
    address: SocketAddr,
    deadline: Instant,
) -> Result<Duration, Fault> {
    let stream = match timeout_at(deadline, socket.connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            return Err(Fault::Refused);
        }
        Ok(Err(_)) | Err(_) => return Err(Fault::Unreachable),
    };
    let exchange = async {
        stream.set_nodelay(true)?;
        let socket = stream.as_fd().try_clone_to_owned()?;
        let stream = credentials::secure(node.credentials.as_ref(), stream, Some(to)).await?;
        let mut stream = DataStream::new(stream);
        stream.send(&Frame::Probe(node.config.node)).await?;
        io::Result::Ok((stream.receive().await?, TcpInfo::of(&socket)?))
    };
    match timeout_at(deadline, exchange).await {
        Ok(Ok((answer, info))) if answer == Frame::Probe(to) => Ok(info.least_round_trip),
        Ok(_) => Err(Fault::WrongPeer),
        Err(_) => Err(Fault::Stalled),
    }
}

/// Asks for the statistics, because they come from the thread that serves the data port.
async fn answers(node: &Node, to: NodeId) -> bool {
    let Ok(client) = node.peer(to, COMPARISON_TIMEOUT) else { return false };
    client.get_statistics().await.is_ok_and(|answer| answer.node == to.0)
}

async fn is_up(node: &Node, to: NodeId) -> bool {
    let leader = node.proposer.peers(COMPARISON_TIMEOUT);
    let cluster = leader.view_cluster(ClusterView::NeedsAttention).await.unwrap_or_default();
    cluster.nodes.iter().any(|node| node.node == to.0 && node.state() == NodeState::Up)
}

fn broken_path((node, fault): (NodeId, Fault)) -> BrokenPath {
    let fault = match fault {
        Fault::Mtu => PathFault::Mtu,
        Fault::Unreachable => PathFault::Unreachable,
        Fault::Refused => PathFault::Refused,
        Fault::Stalled => PathFault::Stalled,
        Fault::WrongPeer => PathFault::WrongPeer,
    };
    BrokenPath { node: node.0, fault: fault.into() }
}

fn link((node, link): (NodeId, &links::Link)) -> Link {
    Link {
        node: node.0,
        round_trip_us: link.round_trip.unwrap_or_default().as_micros() as u64,
        best_round_trip_us: link.best_round_trip.unwrap_or_default().as_micros() as u64,
        loss_per_mille: link.loss_per_mille().unwrap_or(0) as u32,
    }
}
