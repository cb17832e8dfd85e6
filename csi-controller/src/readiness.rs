//! The controller plugin's readiness check: it is ready when it can reach the Raft leader.

use anyhow::Context as _;
use client::{Client, Endpoint};
use core::time::Duration;
use csi_common::Readiness;
use proto::csi::ProbeRequest;
use proto::csi::identity_client::IdentityClient;

/// Timeout for reaching the leader. Twice this still fits in the chart's probe timeout of 5 s.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

/// Ready while the leader of the cluster answers.
#[derive(Clone)]
pub struct LeaderReachable(pub Client);

#[tonic::async_trait]
impl Readiness for LeaderReachable {
    async fn ready(&self) -> Result<(), String> {
        match self.0.with_deadline(PROBE_DEADLINE).get_cluster().await {
            Ok(cluster) if cluster.leader != 0 => Ok(()),
            Ok(_) => Err("the cluster has no leader".into()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Checks whether the plugin at `endpoint` (`unix:///path`) is ready. It serves as a liveness probe
/// that needs no TCP port.
///
/// # Errors
/// The plugin is not ready, or does not respond within 4 s.
pub async fn probe(endpoint: &str) -> anyhow::Result<()> {
    let mut plugin = IdentityClient::new(endpoint.parse::<Endpoint>()?.channel(None));
    let answer = tokio::time::timeout(2 * PROBE_DEADLINE, plugin.probe(ProbeRequest {})).await;
    let ready =
        answer.with_context(|| format!("{endpoint} is not responding"))??.into_inner().ready;
    anyhow::ensure!(ready == Some(true), "{endpoint} is not ready; see its log for the reason");
    Ok(())
}
