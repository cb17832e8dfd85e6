//! What a node can hold besides a database.

use kubernetes::KUBECTL_TIMEOUT;
use kubernetes::fixture::Fixture;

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

fn move_dns(cluster: &Fixture, node: &str) {
    if dns_nodes(cluster) == [node] {
        return;
    }
    let mut cordons = cluster.cordons();
    for other in cluster.nodes().unwrap().iter().filter(|other| *other != node) {
        cordons.add(other).unwrap();
    }
    let rollout = ["rollout", "-n", "kube-system"];
    cluster.kubectl(&[&rollout[..], &["restart", "deployment/coredns"]].concat()).unwrap();
    let wait = ["status", "deployment/coredns", KUBECTL_TIMEOUT];
    cluster.kubectl(&[&rollout[..], &wait].concat()).unwrap();
    assert_eq!(dns_nodes(cluster), [node]);
}
