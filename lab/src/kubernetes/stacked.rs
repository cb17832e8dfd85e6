//! A stacked control plane: etcd, the API server, the controller manager and the scheduler on every
//! node, with leader election, and CoreDNS as a pod. A node that fails takes its share of them along.
//!
//! As with k3s, kubeadm and Talos, each component uses the etcd member or the API server of its own
//! node. Clients outside the nodes use the load balancer in the hub.

use super::certificates;
use super::cluster::KUBECTL_TIMEOUT;
use super::network::LOCAL_API;
use super::{Cluster, Tuning, control};
use crate::layout::Layout;
use anyhow::Result;
use std::fs;

pub(super) const ETCD_PORT: u16 = 2379;
const ETCD_PEER_PORT: u16 = 2380;
/// Where node.sh mounts the node's directory.
const HOME: &str = "/run/node";

/// Writes the certificates and the command lines with which node.sh starts the components on `node`.
pub(super) fn configure(cluster: &Cluster, node: u64, tuning: Tuning) -> Result<()> {
    let layout = &cluster.layout;
    let home = layout.node_dir(node);
    fs::create_dir_all(home.join("pki"))?;
    for file in fs::read_dir(certificates::directory(cluster))? {
        let file = file?;
        fs::copy(file.path(), home.join("pki").join(file.file_name()))?;
    }
    fs::write(home.join("pki/kubeconfig"), certificates::kubeconfig(cluster, "admin", LOCAL_API)?)?;

    let pki = format!("{HOME}/pki");
    let election = format!("--kubeconfig={pki}/kubeconfig {}", tuning.lease_flags());
    let components = [
        ("etcd", format!("{} {}", etcd_flags(cluster, node), tuning.etcd_flags())),
        ("kube-apiserver", control::api_flags(cluster, &pki, layout.address(node).into())),
        ("kube-controller-manager", format!("{election} {}", control::manager_flags(&pki))),
        ("kube-scheduler", election),
    ];
    fs::create_dir_all(home.join("services"))?;
    for (program, flags) in components {
        fs::write(home.join("services").join(program), flags)?;
    }
    Ok(())
}

fn etcd_flags(cluster: &Cluster, node: u64) -> String {
    let mut members = Vec::new();
    for member in 1..=cluster.nodes {
        let address = cluster.layout.address(member);
        members.push(format!("{}=http://{address}:{ETCD_PEER_PORT}", Layout::node_name(member)));
    }
    let address = cluster.layout.address(node);
    format!(
        "--name={} --data-dir=/var/lib/etcd --logger=zap --initial-cluster={} \
         --listen-client-urls=http://127.0.0.1:{ETCD_PORT},http://{address}:{ETCD_PORT} --advertise-client-urls=http://{address}:{ETCD_PORT} \
         --listen-peer-urls=http://{address}:{ETCD_PEER_PORT} --initial-advertise-peer-urls=http://{address}:{ETCD_PEER_PORT}",
        Layout::node_name(node),
        members.join(",")
    )
}

/// Labels the nodes as kubeadm does, starts CoreDNS, and waits until it is ready.
pub(super) fn finish(cluster: &Cluster, tuning: Tuning) -> Result<()> {
    cluster.kubectl(&["label", "nodes", "--all", "node-role.kubernetes.io/control-plane="])?;
    cluster.apply(include_str!("coredns.yaml"))?;
    let pods = format!("--replicas={}", tuning.dns_pods());
    cluster.kubectl(&["scale", "-n", "kube-system", "deployment/coredns", &pods])?;
    cluster.wait_for(&[
        "rollout",
        "status",
        "-n",
        "kube-system",
        "deployment/coredns",
        KUBECTL_TIMEOUT,
    ])
}
