//! Scenarios on a real Kubernetes cluster, which `scripts/kubernetes-e2e` creates.
#![allow(clippy::unwrap_used)]

mod accidents;
mod everyday;
mod faults;
mod installation;
mod stacked;
