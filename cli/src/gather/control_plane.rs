//! Reads the Kubernetes objects that decide how long a failover takes.

use crate::connection::kubectl::Kubectl;
use anyhow::Result;
use health::failover_time::{ControlPlane, DNS_DEPLOYMENTS, FailoverTime, LEASES};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;

const NAMESPACE: &str = "kube-system";

/// Estimates the time for a cluster whose nodes are down after `detection` seconds.
///
/// # Errors
/// If kubectl fails, for example because the user may not read the Leases.
pub async fn failover_time(kubectl: &Kubectl, detection: u32) -> Result<FailoverTime> {
    let (nodes, leases, dns) = tokio::try_join!(
        kubectl.all::<Node>().query_list(),
        kubectl.namespaced::<Lease>(NAMESPACE).query_existing(&LEASES),
        kubectl.namespaced::<Deployment>(NAMESPACE).query_existing(&DNS_DEPLOYMENTS),
    )?;
    let plane = ControlPlane { nodes, leases, dns: dns.into_iter().next() };
    Ok(FailoverTime::estimate(&plane, detection))
}
