//! Makes a node enforce NetworkPolicies with kube-router, whose controller k3s embeds.

use super::{Cluster, certificates};
use crate::layout::Layout;
use anyhow::{Result, ensure};
use std::fs;

/// Writes the command line with which node.sh starts kube-router on `node`.
pub(super) fn configure(cluster: &Cluster, node: u64) -> Result<()> {
    ensure!(
        cluster.programs.join("kube-router").exists(),
        "--network-policies: run `scripts/kubernetes-addons {} kube-router` first",
        cluster.programs.display()
    );
    let home = cluster.layout.node_dir(node);
    fs::create_dir_all(home.join("services"))?;
    let kubeconfig = certificates::kubeconfig(cluster, "admin", cluster.api_of_nodes())?;
    fs::write(home.join("kube-router.kubeconfig"), kubeconfig)?;
    let (services, _) = cluster.services();
    let flags = format!(
        "--kubeconfig=/run/node/kube-router.kubeconfig --hostname-override={} --service-cluster-ip-range={services} \
         --run-firewall=true --run-router=false --run-service-proxy=false",
        Layout::node_name(node)
    );
    Ok(fs::write(home.join("services/kube-router"), flags)?)
}
