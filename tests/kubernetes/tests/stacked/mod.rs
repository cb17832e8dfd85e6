//! Failures that take a part of Kubernetes along. They need a lab cluster with a stacked control plane,
//! which `scripts/kubernetes-stacked` creates. Times are printed but not checked.

mod cold_start;
mod failover;
mod roles;
