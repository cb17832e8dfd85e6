//! One of the initial voters of a new cluster never starts.

use crate::common::{Cluster, until};
use client::api::{NodeState, RaftRole, RemoveNodeRequest};
use metadata::Versions;
use types::ErrorCode;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn removing_the_absent_voter_raises_the_cluster_version() {
    let mut cluster = Cluster::create(3);
    cluster.node(1).start().unwrap();
    cluster.node(2).start().unwrap();
    cluster.ready(1).await;
    cluster.ready(2).await;
    let client = cluster.client(1);
    let unknown = client.remove_node(4).await.unwrap_err();
    assert_eq!(unknown.error_code(), Some(ErrorCode::NotFound));

    let request = RemoveNodeRequest { node: 3, abandon_replicas: true, dry_run: false };
    client.remove_node_with(RemoveNodeRequest { dry_run: true, ..request }).await.unwrap();
    let before = client.get_cluster().await.unwrap();
    let absent = &before.nodes[2];
    assert_eq!(absent.name, "unregistered-3");
    assert_eq!((absent.state(), absent.raft_role()), (NodeState::Unknown, RaftRole::Voter));
    assert_eq!(before.version, Versions::SUPPORTED.oldest.0);

    client.remove_node_with(request).await.unwrap();
    let newest = Versions::SUPPORTED.newest.0;
    let after = until("the cluster version is raised", async || {
        client.get_cluster().await.ok().filter(|cluster| cluster.version == newest)
    })
    .await;
    assert_eq!(after.removed_nodes, [3]);
    assert_eq!(after.nodes.len(), 2);
}
