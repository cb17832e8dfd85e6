//! A leader returns after the cluster has been recovered without it (R32).

use crate::common::{Cluster, until};
use client::api::{AddNodeRequest, RecoverClusterRequest};
use nix::sys::signal::Signal;

/// As the only voter, it would never step down for lack of a quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_voter_steps_down_even_if_it_has_been_removed() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    let former = cluster.client(1);
    let control_address = cluster.add().control_address.clone();
    cluster.node(2).start().unwrap();
    let learner = AddNodeRequest { node: 2, name: "node-2".into(), control_address };
    former.add_node(learner).await.unwrap();
    cluster.ready(2).await;
    let survivor = cluster.client(2);

    cluster.node(1).signal(Signal::SIGSTOP).unwrap();
    until("the survivor is recovered", async || {
        let preview = RecoverClusterRequest { user: "test".into(), ..Default::default() };
        let plan = survivor.recover_cluster(preview.clone()).await.ok()?;
        let request = RecoverClusterRequest { confirmed: Some(plan), ..preview };
        survivor.recover_cluster(request).await.ok()
    })
    .await;
    survivor.remove_node(1).await.unwrap();

    cluster.node(1).signal(Signal::SIGCONT).unwrap();
    until("the former leader has stepped down", async || {
        former.get_node().await.ok().filter(|node| node.leader != 1)
    })
    .await;
    assert_eq!(survivor.get_cluster().await.unwrap().leader, 2);
}
