//! What a node can hold besides a database.

use kubernetes::fixture::Fixture;
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};

const DNS_PODS: [&str; 4] = ["-n", "kube-system", "-l", "k8s-app=kube-dns"];

/// A part of Kubernetes that only one node has at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    ControllerManager,
    Scheduler,
    EtcdLeader,
    Dns,
    /// The API server to which the load balancer has connected all kubelets.
    KubeletsServer,
}

impl Role {
    /// The roles that every stacked control plane has.
    pub const ALL: [Self; 4] =
        [Self::Dns, Self::ControllerManager, Self::Scheduler, Self::EtcdLeader];

    pub fn move_to(self, cluster: &Fixture, node: &str) {
        let program = match self {
            Self::ControllerManager => "lead-controller-manager",
            Self::Scheduler => "lead-scheduler",
            Self::EtcdLeader => "lead-etcd",
            Self::KubeletsServer => "serve-kubelets",
            Self::Dns => return move_dns(cluster, node),
        };
        cluster.fault(program, node).unwrap();
    }
}

/// The nodes of the DNS pods that are not being deleted.
pub fn dns_nodes(cluster: &Fixture) -> Vec<String> {
    let pods = cluster.get(&[&["pods"][..], &DNS_PODS].concat()).unwrap();
    let pods = pods["items"].as_array().unwrap().iter();
    let staying = pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    staying.filter_map(|pod| Some(pod["spec"]["nodeName"].as_str()?.to_owned())).collect()
}

/// Moves one DNS pod to `node`, unless it has one.
fn move_dns(cluster: &Fixture, node: &str) {
    let has_dns = || dns_nodes(cluster).iter().any(|other| other == node);
    if has_dns() {
        return;
    }
    let mut cordons = cluster.cordons();
    for other in cluster.nodes().unwrap().iter().filter(|other| *other != node) {
        cordons.add(other).unwrap();
    }
    let source = format!("--field-selector=spec.nodeName={}", dns_nodes(cluster)[0]);
    cluster.kubectl(&[&["delete", "pods", &source][..], &DNS_PODS].concat()).unwrap();
    poll(TIMEOUT, || has_dns().then_some(())).expect("the new DNS pod is not scheduled");
    let wait = ["rollout", "status", "-n", "kube-system", "deployment/coredns", KUBECTL_TIMEOUT];
    cluster.kubectl(&wait).unwrap();
}
