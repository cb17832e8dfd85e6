//! The variants of a stacked control plane.

use health::failover_time::{ETCD_FLAGS, Flag, LEASE_FLAGS};
use serde::{Deserialize, Serialize};

/// The settings of a stacked control plane that decide how long it needs to recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Tuning {
    /// The defaults of Kubernetes and etcd, as kubeadm and Talos have them.
    Defaults,
    /// What `holdfast status` advises: shorter Leases, and two DNS pods.
    Advised,
    /// The defaults, but with the election timeout of 5 s that k3s gives etcd.
    K3s,
    /// The defaults, but kubelet and kube-proxy reach the API servers through the load balancer.
    Balancer,
}

impl Tuning {
    pub(super) fn etcd_flags(self) -> String {
        match self {
            Self::Defaults | Self::Balancer => String::new(),
            Self::Advised => as_arguments(&ETCD_FLAGS),
            Self::K3s => "--heartbeat-interval=500 --election-timeout=5000".to_owned(),
        }
    }

    pub(super) fn dns_pods(self) -> u32 {
        if self == Self::Advised { 2 } else { 1 }
    }

    pub(super) fn lease_flags(self) -> String {
        match self {
            Self::Advised => as_arguments(&LEASE_FLAGS),
            Self::Defaults | Self::K3s | Self::Balancer => String::new(),
        }
    }
}

fn as_arguments(flags: &[Flag]) -> String {
    Vec::from_iter(flags.iter().map(|flag| format!("--{flag}"))).join(" ")
}
