//! When the controller plugin is ready: when it can reach the Raft leader.

use anyhow::Context as _;
use client::{Client, Endpoint};
use core::time::Duration;
use csi_common::Readiness;
use proto::csi::ProbeRequest;
use proto::csi::identity_client::IdentityClient;

/// How long a probe may take; the usual liveness probe gives up sooner than this twice over.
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

/// Asks the plugin that serves at `endpoint` (`unix:///path`) whether it is ready: a liveness probe that needs no port.
///
/// # Errors
/// If it is not, or does not answer within 4 s.
pub async fn probe(endpoint: &str) -> anyhow::Result<()> {
    let mut plugin = IdentityClient::new(endpoint.parse::<Endpoint>()?.channel(None));
    let answer = tokio::time::timeout(2 * PROBE_DEADLINE, plugin.probe(ProbeRequest {})).await;
    let ready = answer.with_context(|| format!("{endpoint} does not answer"))??.into_inner().ready;
    anyhow::ensure!(ready == Some(true), "{endpoint} is not ready: its log says why");
    Ok(())
}
