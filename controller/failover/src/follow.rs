//! Observes as the failover controller does, but never acts. The webhooks answer from this view, in
//! a process that may only read.

use crate::act::{CLUSTER_TIMEOUT, IDLE_INTERVAL};
use crate::mirror::Mirror;
use crate::observe::Observed;
use crate::watches::Watches;
use client::Client;
use k8s::{Published, View};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Keeps `seen` current with `cluster` and with Kubernetes. Never returns.
pub async fn follow(cluster: Client, seen: watch::Sender<Published>) {
    let cluster = cluster.with_deadline(CLUSTER_TIMEOUT);
    let mut kubernetes = seen.borrow().kubernetes.clone();
    let mut watches = Watches::default();
    let mut mirror = Mirror::default();
    let mut known_down = BTreeSet::new();
    let mut is_outage_logged = false;
    watches.restart(&kubernetes);
    loop {
        sleep(IDLE_INTERVAL).await;
        let observed = match mirror.read(&cluster).await {
            Ok(observed) => observed,
            Err(error) => {
                if !is_outage_logged {
                    tracing::warn!(%error, "cannot read the cluster; new pods are not placed");
                }
                is_outage_logged = true;
                continue;
            }
        };
        is_outage_logged = false;
        let Some(nodes) = watches.nodes.all() else { continue };
        let Some(claims) = watches.claims() else { continue };
        let observed = Observed { nodes, claims, ..observed };
        let down: BTreeSet<String> = observed.down_nodes().cloned().collect();
        if !down.is_subset(&known_down) {
            // The connections may lead to an API server on the node that just went down.
            kubernetes = kubernetes.renewed();
            watches.restart(&kubernetes);
        }
        known_down = down;
        let view = Some((Instant::now(), Arc::new(View::from(observed))));
        seen.send_replace(Published { kubernetes: kubernetes.clone(), view });
    }
}
