//! A real Kubernetes cluster on one machine, with Holdfast installed the way users install it.
//!
//! Each node is a lab network namespace that runs containerd, kubelet and kube-proxy, with its own
//! mount and PID namespaces and cgroup (`node.sh`). The control plane runs in the hub (`control`), or
//! on the nodes (`stacked`).
//! [`crate::down`] removes such a cluster like any other lab.

mod balancer;
mod certificates;
mod chart;
mod cluster;
pub(crate) mod command;
mod control;
mod demo;
mod faults;
mod files;
mod leaders;
mod network;
mod network_policies;
mod node;
mod objects;
mod stacked;
mod tuning;
mod up;

pub use cluster::Cluster;
pub use objects::WORKLOADS;
pub use tuning::Tuning;
pub use up::{Plan, Variant};
