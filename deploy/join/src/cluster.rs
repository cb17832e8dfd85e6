//! Requests to the running cluster from a node that may not be a member yet, or no longer.

use crate::files::control;
use crate::registry::Registry;
use anyhow::{Result, ensure};
use client::api::GetClusterResponse;
use client::credentials::Credentials;
use client::{CONNECT_TIMEOUT, Client};
use core::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long the cluster may take to report whether it has removed a node. After a full power loss
/// it may be waiting for this very node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The control addresses of the nodes in the registry, as `IP:PORT`.
#[must_use]
pub fn members(registry: &Registry) -> Vec<String> {
    registry.reachable().into_iter().map(|(_, address)| control(address)).collect()
}

/// Returns a client for those `members` that accept connections.
///
/// All members are probed in parallel. The registry never forgets a node and the initial voters may
/// all have been replaced, and a client would spend one second on each address that is gone.
///
/// # Errors
/// If no member is reachable.
pub async fn reach(members: &[String], credentials: Option<&Credentials>) -> Result<Client> {
    let mut attempts = JoinSet::new();
    for member in members.iter().cloned() {
        attempts.spawn(async move {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&member)).await;
            matches!(connected, Ok(Ok(_))).then_some(member)
        });
    }
    let reachable: Vec<String> = attempts.join_all().await.into_iter().flatten().collect();
    ensure!(
        !reachable.is_empty(),
        "none of the {} nodes in the registry is reachable",
        members.len()
    );
    Ok(Client::new(reachable)?.with_credentials(credentials.cloned()))
}

/// The leader's view of the cluster; empty if the cluster does not answer.
pub async fn view(members: &[String], credentials: Option<&Credentials>) -> GetClusterResponse {
    let asked = async {
        let client = reach(members, credentials).await?;
        anyhow::Ok(client.with_deadline(REPLY_TIMEOUT).get_cluster().await?)
    };
    asked.await.unwrap_or_else(|error| {
        tracing::info!(%error, "cannot ask the cluster about this node");
        GetClusterResponse::default()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use csi_common::fake::FakeControl;
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn unreachable_nodes_do_not_hide_the_reachable_one() {
        // One connection fills this listener's backlog. Further connections get no answer, as from
        // a host that is gone.
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(0).unwrap();
        let gone = silent.local_addr().unwrap();
        let _queued = TcpStream::connect(gone).await.unwrap();
        // Trying these one after the other would exceed the reply timeout many times over.
        let mut members = vec![gone.to_string(); 40];
        assert!(
            view(&members, None).await.removed_nodes.is_empty(),
            "no node answers after a full power loss"
        );

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().to_owned();
        let cluster = FakeControl::new(path.clone(), path).serve_tcp().await;
        cluster.control.state().removed = vec![4];
        members.push(cluster.endpoint.clone());
        assert_eq!(view(&members, None).await.removed_nodes, [4]);
    }
}
