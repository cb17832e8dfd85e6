//! The readiness check of both controller programs: they are ready when they can reach the Raft leader.

use crate::identity::Readiness;
use client::Client;
use core::time::Duration;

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
