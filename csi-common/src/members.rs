//! Discovers the cluster's members, so that a controller can use them when the configured replicators
//! are down.

use client::api::{ClusterView, NodeState};
use client::ca_rotation::try_finish;
use client::{Client, Endpoint};
use core::time::Duration;
use tokio::time::sleep;
use types::NodeId;

/// Interval between refreshes of the member list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the endpoints of `client` and its clones up to date. Never returns.
///
/// In a pod, only the local replicator is configured. While it is down the sidecars keep their
/// leader leases, so no other instance would take over the work.
pub async fn follow_members(client: Client) {
    let named = client.endpoints();
    loop {
        learn(&client, &named).await;
        sleep(REFRESH_INTERVAL).await;
    }
}

async fn learn(client: &Client, named: &[Endpoint]) {
    // If the call fails, keep the current endpoints.
    let Ok(cluster) = client.view_cluster(ClusterView::NeedsAttention).await else { return };
    let mut nodes = cluster.nodes;
    // Down nodes go last, because trying each costs a second.
    nodes.sort_by_key(|node| node.state() == NodeState::Down);
    let members = nodes.iter().filter_map(|node| node.control_address.parse().ok());
    let others = members.filter(|member| !named.contains(member));
    client.set_endpoints(named.iter().cloned().chain(others).collect());
    if let Some(credentials) = client.credentials() {
        let members = nodes.into_iter().map(|node| (NodeId(node.node), node.control_address));
        try_finish(&credentials, members.collect(), true).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fake::FakeControl;
    use client::api::Node;
    use tonic::Code;

    #[tokio::test]
    async fn other_members_are_used_when_the_configured_replicator_is_down() {
        let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [beside, other] = directories.each_ref().map(|directory| {
            let path = directory.path().to_owned();
            FakeControl::new(path.clone(), path)
        });
        let beside = beside.serve().await;
        let other = other.serve().await;
        let member = |state: NodeState, control_address: &str| {
            let state = state.into();
            let control_address = control_address.into();
            Node { state, control_address, ..Node::default() }
        };
        beside.control.state().nodes = vec![
            member(NodeState::Down, "10.0.0.9:7420"),
            member(NodeState::Up, &other.endpoint),
            member(NodeState::Up, &beside.endpoint),
            member(NodeState::Unknown, ""),
        ];

        let client = Client::new([&beside.endpoint]).unwrap().with_deadline(Duration::from_secs(5));
        learn(&client, &client.endpoints()).await;
        let known: Vec<String> = client.endpoints().iter().map(ToString::to_string).collect();
        assert_eq!(known, [&*beside.endpoint, &*other.endpoint, "http://10.0.0.9:7420"]);

        let down = (Code::Unavailable, "down".to_owned());
        beside.control.state().refuse.insert("GetCluster", down);
        assert_eq!(client.get_cluster().await.unwrap().nodes.len(), 3, "the other one's answer");
    }
}
