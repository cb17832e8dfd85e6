//! A node that is down for a long time is demoted to a learner, so that it does not count towards
//! the quorum. It becomes a voter again when it returns.

use client::Client;
use e2e::{eventually, lab_with_replacement, volume};

async fn roles(client: &Client) -> Vec<String> {
    let cluster = client.get_cluster().await;
    cluster
        .map(|c| c.nodes.into_iter().map(|n| n.raft_role().to_string()).collect())
        .unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn four_nodes_survive_a_second_failure_after_demoting_the_first() {
    let lab = lab_with_replacement(4, 5).await.unwrap();
    let client = lab.client(1).unwrap();
    lab.kill(4).unwrap();
    let wanted = ["voter", "voter", "voter", "learner"];
    eventually("node 4 is a learner", || async { Ok(roles(&client).await == wanted) })
        .await
        .unwrap();

    // Two of four voters would not be a quorum.
    lab.kill(3).unwrap();
    eventually("the cluster has a quorum", || async {
        Ok(volume(&lab, "v", 64 << 20).await.is_ok())
    })
    .await
    .unwrap();

    lab.start(3).unwrap();
    lab.start(4).unwrap();
    eventually("all vote again", || async { Ok(roles(&client).await == ["voter"; 4]) })
        .await
        .unwrap();
}
