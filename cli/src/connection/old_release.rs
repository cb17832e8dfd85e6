//! Reaches a cluster in which only pods of release 0.3.0 answer: early in its upgrade, or after a rollback.
//!
//! Such a pod has no relay, only `holdfast tunnel`. That leads to the leader, with the node's certificate,
//! and sees the calls in plain text.

use super::hedge::{self, EXEC_TIMEOUT};
use super::kubectl::Kubectl;
use super::own_pods::NodePod;
use anyhow::Result;
use client::{CONTROL_PORT, Client, Connecting, Connection, Endpoint, Relay};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// Why a single node cannot be reached.
pub const ONLY_THE_LEADER: &str =
    "the cluster runs release 0.3.0 or older; upgrade it, or use the `holdfast` of its release";
/// Stands for the leader, whose address only the pod knows.
const LEADER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CONTROL_PORT);

/// A client that reaches only the leader. Without a leader, it is the client's calls that fail.
///
/// # Errors
/// If there is no pod.
pub async fn client(kubectl: Kubectl, pods: Vec<NodePod>) -> Result<Client> {
    let probe = async |pod: NodePod| {
        let answer =
            kubectl.query(&pod.exec(&["holdfast", "gather", "leader"]), EXEC_TIMEOUT).await;
        Ok((pod, answer.is_ok()))
    };
    let (pod, _) = hedge::best_answer(pods, probe, |(_, reaches_leader)| *reaches_leader).await?;
    let client = Client::through(Arc::new(Tunnel { kubectl, pod }), vec![Endpoint::Tcp(LEADER)]);
    // Each connection starts a kubectl, so it needs the long timeouts of images.
    Ok(client.without_redirects().for_images())
}

struct Tunnel {
    kubectl: Kubectl,
    pod: NodePod,
}

impl Relay for Tunnel {
    fn connect(self: Arc<Self>, address: SocketAddr) -> Connecting {
        Box::pin(async move {
            if address != LEADER {
                return Err(io::Error::other(ONLY_THE_LEADER));
            }
            let (near, far) = UnixStream::pair()?;
            let far = OwnedFd::from(far);
            let mut exec = self.kubectl.command(&self.pod.exec(&["holdfast", "tunnel"]));
            exec.stdin(far.try_clone()?).stdout(far);
            // kubectl ends when the connection is closed, also if this process is killed.
            tokio::process::Command::from(exec).spawn()?;
            near.set_nonblocking(true)?;
            Ok(Box::new(tokio::net::UnixStream::from_std(near)?) as Box<dyn Connection>)
        })
    }
}
