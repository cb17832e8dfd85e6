//! Observes as the failover controller does, but never acts. The webhooks answer from this view, in
//! a process that may only read.

use crate::act::{CLUSTER_TIMEOUT, IDLE_INTERVAL};
use crate::mirror::Mirror;
use crate::observe::Observed;
use crate::wakeups::Wakeups;
use crate::watches::Watches;
use client::Client;
use k8s::{Published, View};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// Keeps `seen` current with `cluster` and with Kubernetes. `here` is the name of this node. Never returns.
pub async fn follow(cluster: Client, here: String, seen: watch::Sender<Published>) {
    let cluster = cluster.with_deadline(CLUSTER_TIMEOUT);
    let mut watches = Watches::without_pods(seen.borrow().kubernetes.clone(), here);
    let mut wakeups = Wakeups::start(cluster.clone());
    let mut mirror = Mirror::default();
    let mut is_outage_logged = false;
    loop {
        wakeups.wait(IDLE_INTERVAL).await;
        watches.choose_server();
        let observed = match wakeups.unless_node_fails(mirror.read(&cluster)).await {
            None => continue,
            Some(Ok(observed)) => observed,
            Some(Err(error)) => {
                if !is_outage_logged {
                    tracing::warn!(%error, "cannot read the cluster; new pods are not placed");
                }
                is_outage_logged = true;
                seen.send_modify(|seen| seen.kubernetes = watches.kubernetes().clone());
                continue;
            }
        };
        is_outage_logged = false;
        let Some(nodes) = watches.nodes.all() else { continue };
        let Some(claims) = watches.claims() else { continue };
        let observed = Observed { nodes, claims, ..observed };
        watches.avoid_down_nodes(&observed);
        let view = Some((Instant::now(), Arc::new(View::from(observed))));
        seen.send_replace(Published { kubernetes: watches.kubernetes().clone(), view });
    }
}
