//! A daemon that shuts down tells the leader that it will return.

use crate::common::{Cluster, until};
use client::api::NodeState;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stopped_node_is_still_up_when_one_that_was_killed_later_is_down() {
    let mut cluster = Cluster::start_with(5, |_| {}).await;
    let one = cluster.client(1);
    let leader = until("all nodes are up", async || {
        let view = one.get_cluster().await.ok()?;
        view.nodes.iter().all(|node| node.state() == NodeState::Up).then_some(view.leader as usize)
    })
    .await;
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
}
