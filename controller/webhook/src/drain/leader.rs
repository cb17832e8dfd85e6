//! Tells a leader that is late from one that is gone. On a busy node, this process may get too little
//! CPU time for any call, so a timeout proves nothing.

use client::api::Node;
use core::time::Duration;
use health::Observation;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the cluster may have a leader, although none has answered in `seen`. `None` if each of the
/// `members` says that it knows no leader, or runs no replicator that can be reached.
pub async fn sign_of_life(seen: &Observation, members: &[Node]) -> Option<String> {
    let mut silent = JoinSet::new();
    for member in members {
        match seen.report(member.node) {
            Some(report) if report.leader != 0 => return Some(format!("{} has one", member.name)),
            Some(_) => {}
            None => drop(silent.spawn(name_if_listening(member.clone()))),
        }
    }
    let name = silent.join_all().await.into_iter().flatten().min()?;
    Some(format!("the replicator on {name} is running"))
}

/// The kernels complete a connection, however little CPU time the two processes get.
async fn name_if_listening(node: Node) -> Option<String> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&node.control_address)).await;
    matches!(connected, Ok(Ok(_))).then_some(node.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::GetNodeResponse;
    use tokio::net::TcpSocket;

    #[tokio::test]
    async fn leader_is_gone_only_if_no_node_has_one_or_is_merely_slow() -> std::io::Result<()> {
        // The port refuses connections until it listens, and then nothing ever answers on it.
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let control_address = socket.local_addr()?.to_string();
        let members = [Node { node: 1, name: "n1".into(), control_address, ..Node::default() }];
        let mut seen = Observation::default();
        assert_eq!(sign_of_life(&seen, &members).await, None);

        let _listener = socket.listen(1)?;
        assert_eq!(
            sign_of_life(&seen, &members).await.as_deref(),
            Some("the replicator on n1 is running")
        );
        for (leader, sign) in [(0, None), (2, Some("n1 has one"))] {
            seen.reports.insert(1, Ok(GetNodeResponse { leader, ..GetNodeResponse::default() }));
            assert_eq!(sign_of_life(&seen, &members).await.as_deref(), sign);
        }
        Ok(())
    }
}
