//! Several nodes are added at once, although Raft changes one member at a time.

use crate::common::Cluster;
use client::api::control_client::ControlClient;
use client::api::{AddNodeRequest, RaftRole};
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_additions_wait_for_each_other() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    // `client::Client` would hide a refusal by retrying.
    let endpoint = tonic::transport::Endpoint::try_from(cluster.node(1).endpoint()).unwrap();
    let leader = ControlClient::new(endpoint.connect().await.unwrap());
    let mut requests = Vec::new();
    for node in 2..=7 {
        let control_address = cluster.add().control_address.clone();
        requests.push(AddNodeRequest { node, name: String::new(), control_address });
    }

    let mut calls = JoinSet::new();
    for request in requests {
        let mut leader = leader.clone();
        calls.spawn(async move { leader.add_node(request).await.unwrap() });
    }
    calls.join_all().await;

    let nodes = cluster.client(1).get_cluster().await.unwrap().nodes;
    let learners = nodes.iter().filter(|node| node.raft_role() == RaftRole::Learner);
    assert_eq!(learners.count(), 6);
}
