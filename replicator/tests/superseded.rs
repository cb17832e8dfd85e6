//! A leader returns after the cluster has been recovered without it (R32).

use crate::common::{Cluster, recover, until};
use client::api::NodeState;
use nix::sys::signal::Signal;
use std::convert::Infallible;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// Node 1 is the voter, and node 2 the learner.
async fn voter_and_learner() -> Cluster {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    cluster.add().start().unwrap();
    cluster.admit(2).await;
    cluster.ready(2).await;
    cluster
}

/// As the only voter, it would never step down for lack of a quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_voter_steps_down_even_if_it_has_been_removed() {
    let mut cluster = voter_and_learner().await;
    let former = cluster.client(1);
    let survivor = cluster.client(2);

    cluster.node(1).signal(Signal::SIGSTOP).unwrap();
    recover(&survivor).await;
    survivor.remove_node(1).await.unwrap();

    cluster.node(1).signal(Signal::SIGCONT).unwrap();
    until("the former leader has stepped down", async || {
        former.get_node().await.ok().filter(|node| node.leader != 1)
    })
    .await;
    assert_eq!(survivor.get_cluster().await.unwrap().leader, 2);
}

/// A successor that has removed the leader sends it nothing, so the leader has to ask.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leader_keeps_probing_a_node_that_has_fallen_silent() {
    let mut cluster = voter_and_learner().await;
    let leader = cluster.client(1);
    let learner_is = async |state| {
        let nodes = leader.get_cluster().await.ok()?.nodes;
        (nodes.get(1)?.state() == state).then_some(())
    };
    until("the learner is up", async || learner_is(NodeState::Up).await).await;
    cluster.node(2).kill().unwrap();
    until("the learner is down", async || learner_is(NodeState::Down).await).await;

    let (record, calls) = std::sync::mpsc::channel();
    let recorder = tower::service_fn(move |request: Request<Body>| {
        let _ = record.send(request.uri().path().to_owned());
        async { Ok::<_, Infallible>(Status::unavailable("not a node").into_http::<Body>()) }
    });
    let incoming = TcpIncoming::bind(cluster.node(2).control_address.parse().unwrap()).unwrap();
    tokio::spawn(Server::builder().serve_with_incoming(recorder, incoming));
    until("the leader probes the learner's address", async || {
        calls.try_iter().find(|path| path.ends_with("/GetCluster"))
    })
    .await;
}
