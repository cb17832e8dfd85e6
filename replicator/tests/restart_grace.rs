//! A daemon that shuts down tells the leader that it will return.

use crate::common::{Cluster, until};
use client::api::NodeState;
use nix::sys::signal::Signal;

/// Waits until all nodes are up, and returns the leader.
async fn settled_leader(cluster: &Cluster) -> usize {
    let one = cluster.client(1);
    until("all nodes are up", async || {
        let view = one.get_cluster().await.ok()?;
        view.nodes.iter().all(|node| node.state() == NodeState::Up).then_some(view.leader as usize)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stopped_node_is_still_up_when_one_that_was_killed_later_is_down() {
    let mut cluster = Cluster::start_with(5, |_| {}).await;
    let one = cluster.client(1);
    let leader = settled_leader(&cluster).await;
    let mut followers = (2..=5).filter(|node| *node != leader);
    let stopped = followers.next().unwrap();
    let killed = followers.next().unwrap();

    cluster.node(stopped).stop().unwrap();
    cluster.node(killed).kill().unwrap();
    let nodes = until("the killed node is down", async || {
        let nodes = one.get_cluster().await.ok()?.nodes;
        (nodes[killed - 1].state() == NodeState::Down).then_some(nodes)
    })
    .await;
    assert_eq!(nodes[stopped - 1].state(), NodeState::Up);
    assert!(nodes[stopped - 1].restarting && !nodes[killed - 1].restarting);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leader_announces_its_restart_to_a_successor_that_is_elected_late() {
    let mut cluster = Cluster::start_with(3, |_| {}).await;
    let leader = settled_leader(&cluster).await;
    let followers: Vec<_> = (1..=3).filter(|node| *node != leader).collect();

    for follower in &followers {
        cluster.node(*follower).signal(Signal::SIGSTOP).unwrap();
    }
    cluster.node(leader).signal(Signal::SIGTERM).unwrap();
    until("the first attempt has failed", async || {
        cluster.node(leader).log().contains("waiting for another node to lead").then_some(())
    })
    .await;
    let report = cluster.client(leader).get_node().await;
    assert!(report.is_ok(), "it must respond until its successor knows why it stops: {report:?}");
    for follower in &followers {
        cluster.node(*follower).signal(Signal::SIGCONT).unwrap();
    }

    until("the leader has exited", async || cluster.node(leader).try_wait().unwrap()).await;
    let logs: String = followers.iter().map(|follower| cluster.node(*follower).log()).collect();
    assert!(logs.contains("a node is restarting"));
}
