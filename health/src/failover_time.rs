//! How long a failover takes on a Kubernetes cluster, and the flags that shorten it
//! (docs/tasks/operate/shorten-failover.md).
//!
//! The times are estimates for a small database whose image is on every node. They are advice, and never
//! make a cluster unhealthy.

use crate::kubernetes::is_control_plane;
use core::fmt;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use resources::meta;
use serde::{Deserialize, Serialize};

/// The Leases in kube-system whose owners create and bind the new pod.
pub const LEASES: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];
/// The names that the Deployment of the cluster's DNS has in kube-system.
pub const DNS_DEPLOYMENTS: [&str; 2] = ["coredns", "rke2-coredns-rke2-coredns"];

/// Seconds from the deletion of a pod until its replacement serves clients.
const POD_START: u32 = 4;
/// Seconds in which a new controller manager lists the cluster's objects.
const MANAGER_START: u32 = 4;
/// Kubernetes' default for the retry period, in seconds per 15 s of the lease.
const RETRY_PERIOD: u32 = 2;
const DEFAULT_LEASE: u32 = 15;
/// The lease duration of [`LEASE_FLAGS`], in seconds.
const ADVISED_LEASE: u32 = 5;
/// The longest that etcd needs to replace its leader on k3s, in seconds.
const K3S_ELECTION: u32 = 10;

/// A command-line flag of a control plane component.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    name: &'static str,
    value: &'static str,
}

impl fmt::Display for Flag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}={}", self.name, self.value)
    }
}

/// For the controller manager and the scheduler. They outlast an election of etcd with [`ETCD_FLAGS`].
pub const LEASE_FLAGS: [Flag; 3] = [
    Flag { name: "leader-elect-lease-duration", value: "5s" },
    Flag { name: "leader-elect-renew-deadline", value: "4s" },
    Flag { name: "leader-elect-retry-period", value: "500ms" },
];
/// For etcd. These are its own defaults, which k3s overrides.
pub const ETCD_FLAGS: [Flag; 2] = [
    Flag { name: "heartbeat-interval", value: "100" },
    Flag { name: "election-timeout", value: "1000" },
];

/// The objects from which the time is estimated. Those that do not exist are left out.
#[derive(Clone, Debug, Default)]
pub struct ControlPlane {
    pub nodes: Vec<Node>,
    pub leases: Vec<Lease>,
    pub dns: Option<Deployment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distribution {
    K3s,
    Talos,
    /// Also stands for every other one that runs the components as static pods.
    Kubeadm,
}

impl Distribution {
    fn of(nodes: &[Node]) -> Self {
        for info in nodes.iter().filter_map(|node| node.status.as_ref()?.node_info.as_ref()) {
            if info.kubelet_version.contains("+k3s") || info.kubelet_version.contains("+rke2") {
                return Self::K3s;
            }
            if info.os_image.starts_with("Talos") {
                return Self::Talos;
            }
        }
        Self::Kubeadm
    }

    /// How to set the advised flags.
    fn lease_advice(self) -> String {
        let leases = list(&LEASE_FLAGS);
        match self {
            Self::K3s => format!(
                "in config.yaml of each server, add {leases} to kube-controller-manager-arg and kube-scheduler-arg, \
                 and {} to etcd-arg",
                list(&ETCD_FLAGS)
            ),
            Self::Talos => format!(
                "in the machine configuration, add {leases} to extraArgs of cluster.controllerManager and cluster.scheduler"
            ),
            Self::Kubeadm => format!(
                "in kubeadm's ClusterConfiguration, add {leases} to extraArgs of controllerManager and scheduler"
            ),
        }
    }
}

fn list(flags: &[Flag]) -> String {
    Vec::from_iter(flags.iter().map(Flag::to_string)).join(", ")
}

/// The time from the failure of a node until a database of that node commits again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverTime {
    /// If the node has no role in Kubernetes.
    pub best_seconds: u32,
    /// If it has all that one node can have.
    pub worst_seconds: u32,
    /// Why the worst case takes longer, as a clause; empty if it does not.
    pub cause: String,
    /// What would shorten the time, or is needed for a failover at all.
    pub advice: Vec<String>,
}

impl FailoverTime {
    /// Estimates the time for a cluster whose nodes are down after `detection` seconds.
    #[must_use]
    pub fn estimate(plane: &ControlPlane, detection: u32) -> Self {
        let best_seconds = detection + POD_START;
        let mut time = Self { best_seconds, worst_seconds: best_seconds, ..Self::default() };
        let masters = Vec::from_iter(plane.nodes.iter().filter(|node| is_control_plane(node)));
        match masters.len() {
            // A control plane that is no node does not fail with one.
            0 => {}
            1 | 2 => time.add_missing_quorum(&masters),
            _ => time.add_leases(plane, detection),
        }
        let dns_pods = plane.dns.as_ref().and_then(|dns| dns.spec.replicas);
        if let Some(dns) =
            plane.dns.as_ref().filter(|_| dns_pods == Some(1) && plane.nodes.len() > 1)
        {
            time.advice.push(format!(
                "no name resolves until the only DNS pod is replaced: `kubectl -n kube-system scale deployment {} --replicas=2`",
                meta::name(dns)
            ));
        }
        time
    }

    fn add_missing_quorum(&mut self, masters: &[&Node]) {
        let names = Vec::from_iter(masters.iter().map(|node| meta::name(*node))).join(" or ");
        self.advice.push(format!(
            "no pod moves while {names} is down, if Kubernetes keeps its data there: use three control-plane nodes"
        ));
    }

    fn add_leases(&mut self, plane: &ControlPlane, detection: u32) {
        let Some(longest) = plane.leases.iter().filter_map(duration_of).max() else { return };
        let distribution = Distribution::of(&plane.nodes);
        // etcd's flags cannot be read. Short leases would not survive the elections of k3s' etcd.
        let is_tuned = longest <= ADVISED_LEASE;
        let election =
            if distribution == Distribution::K3s && !is_tuned { K3S_ELECTION } else { 0 };
        let takeover = longest.max(election) + (longest * RETRY_PERIOD).div_ceil(DEFAULT_LEASE);
        self.worst_seconds = detection.max(takeover + MANAGER_START) + POD_START;
        if self.worst_seconds > self.best_seconds {
            let owners = Vec::from_iter(plane.leases.iter().filter_map(describe_owner));
            self.cause = format!("the node holds a Lease of {longest} s ({})", owners.join(", "));
        }
        if !is_tuned {
            self.advice.push(distribution.lease_advice());
        } else if distribution == Distribution::K3s {
            self.advice.push(format!(
                "these Leases need {} in etcd-arg, which cannot be checked from here",
                list(&ETCD_FLAGS)
            ));
        }
    }
}

/// In seconds, and at most a day.
fn duration_of(lease: &Lease) -> Option<u32> {
    u32::try_from(lease.spec.as_ref()?.lease_duration_seconds?.min(86_400)).ok()
}

fn describe_owner(lease: &Lease) -> Option<String> {
    // The identity is the host's name, an underscore and a UUID.
    let (host, _) = lease.spec.as_ref()?.holder_identity.as_ref()?.rsplit_once('_')?;
    Some(format!("{} on {}", meta::name(lease), host.escape_debug()))
}

impl fmt::Display for FailoverTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Failover: about {} s", self.best_seconds)?;
        if !self.cause.is_empty() {
            write!(out, ", or {} s if {}", self.worst_seconds, self.cause)?;
        }
        self.advice.iter().try_for_each(|advice| write!(out, "\n   advice: {advice}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{from_value, json};

    /// Three nodes of which `masters` have the control plane. The Leases are held by n1.
    fn plane(
        masters: usize,
        kubelet: &str,
        system: &str,
        lease: u32,
        dns_pods: u32,
    ) -> ControlPlane {
        let mut plane = ControlPlane::default();
        for number in 1..=3 {
            let role = if number <= masters { "control-plane" } else { "worker" };
            let labels = json!({ format!("node-role.kubernetes.io/{role}"): "" });
            let info = json!({ "kubeletVersion": kubelet, "osImage": system });
            let metadata = json!({ "name": format!("n{number}"), "labels": labels });
            plane.nodes.push(
                from_value(json!({ "metadata": metadata, "status": { "nodeInfo": info } }))
                    .unwrap(),
            );
        }
        for name in LEASES {
            let spec = json!({ "holderIdentity": "n1_0d4f", "leaseDurationSeconds": lease });
            plane
                .leases
                .push(from_value(json!({ "metadata": { "name": name }, "spec": spec })).unwrap());
        }
        let dns = json!({ "metadata": { "name": "coredns" }, "spec": { "replicas": dns_pods } });
        plane.dns = Some(from_value(dns).unwrap());
        plane
    }

    #[test]
    fn time_and_advice_follow_the_control_plane() {
        let table: [(ControlPlane, u32, u32, &[&str]); 7] = [
            (plane(3, "v1.34.3", "Debian", 15, 2), 3, 25, &["ClusterConfiguration"]),
            (plane(3, "v1.34.3+k3s1", "Debian", 15, 1), 3, 25, &["etcd-arg", "--replicas=2"]),
            (plane(3, "v1.34.3", "Talos (v1.12.0)", 15, 2), 3, 25, &["cluster.scheduler"]),
            (plane(3, "v1.34.3+k3s1", "Debian", 5, 2), 3, 14, &["cannot be checked"]),
            (plane(3, "v1.34.3", "Debian", 5, 2), 20, 24, &[]),
            (plane(1, "v1.34.3+k3s1", "Debian", 15, 2), 3, 7, &["while n1 is down"]),
            (plane(0, "v1.34.3", "Debian", 15, 2), 1, 5, &[]),
        ];
        for (plane, detection, worst, advice) in table {
            let time = FailoverTime::estimate(&plane, detection);
            assert_eq!(time.worst_seconds, worst, "{time}");
            assert_eq!(time.advice.len(), advice.len(), "{time}");
            assert!(
                time.advice.iter().zip(advice).all(|(line, part)| line.contains(part)),
                "{time}"
            );
        }
    }

    #[test]
    fn text_names_the_nodes_that_hold_the_leases() {
        let time = FailoverTime::estimate(&plane(3, "v1.34.3", "Debian", ADVISED_LEASE, 2), 3);
        let expected = "Failover: about 7 s, or 14 s if the node holds a Lease of 5 s \
                        (kube-controller-manager on n1, kube-scheduler on n1)";
        assert_eq!(time.to_string(), expected);
        assert_eq!(LEASE_FLAGS[0].value, format!("{ADVISED_LEASE}s"));
    }
}
