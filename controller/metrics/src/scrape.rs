//! One scrape: queries the leader and then every node.

use super::text::Text;
use super::{cluster, findings, nodes, space, volumes};
use client::Client;
use client::api::{GetClusterResponse, Snapshot, Statistics};
use client::record::Failover;
use core::time::Duration;
use monitor::Report;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Timeouts for the leader and then the nodes. Their sum is well below Prometheus' default scrape
/// timeout of 10 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
const NODES_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of one scrape.
#[derive(Debug, Default)]
pub struct Scrape {
    /// The last response from a leader. Volumes keep working without a leader, and this still
    /// provides the node addresses and the names.
    pub cluster: Arc<GetClusterResponse>,
    /// Whether a leader responded in this scrape.
    pub has_leader: bool,
    /// Empty without a leader.
    pub snapshots: Vec<Snapshot>,
    /// Statistics of the nodes that responded, by node ID.
    pub answers: BTreeMap<u64, Statistics>,
    /// The latest diagnosis.
    pub report: Option<Arc<Report>>,
}

impl Scrape {
    /// Scrapes the cluster. `known` is the `cluster` of the previous scrape.
    pub async fn take(
        client: &Client,
        known: Arc<GetClusterResponse>,
        report: Option<Arc<Report>>,
    ) -> Self {
        let leader = client.with_deadline(LEADER_TIMEOUT);
        let (cluster, snapshots) = tokio::join!(leader.get_cluster(), leader.all_snapshots(""));
        let snapshots = snapshots.unwrap_or_default();
        let (cluster, has_leader) = match cluster {
            Ok(cluster) => (Arc::new(cluster), true),
            Err(error) => {
                tracing::debug!(%error, "metrics: no leader responded");
                (known, false)
            }
        };
        let mut answers = BTreeMap::new();
        for (node, answer) in
            client.with_deadline(NODES_TIMEOUT).gather_statistics(&cluster.nodes).await
        {
            match answer {
                Ok(statistics) => {
                    answers.insert(node, statistics);
                }
                Err(error) => tracing::debug!(node, %error, "metrics: a node did not respond"),
            }
        }
        Self { cluster, has_leader, snapshots, answers, report }
    }

    /// Renders the metrics in Prometheus' text format.
    pub fn render(&self, failovers: &[Failover]) -> String {
        let mut text = Text::default();
        let labelled = volumes::labelled(&self.cluster.volumes);
        text.single(
            "cluster_up",
            "Whether a leader with a quorum responded to this exporter.",
            u8::from(self.has_leader),
        );
        if self.has_leader {
            cluster::write(&mut text, &self.cluster);
            volumes::write_state(&mut text, &labelled);
            volumes::write_lost(&mut text, &labelled, &self.cluster.deleted_volumes);
        }
        nodes::write(&mut text, &self.cluster.nodes, &self.answers);
        volumes::write_counted(&mut text, &labelled, &self.answers);
        let space = health::space::by_id(self.answers.values());
        space::write_volumes(&mut text, &labelled, &space);
        space::write_snapshots(&mut text, &self.cluster, &self.snapshots, &space);
        cluster::write_failovers(&mut text, failovers);
        if let Some(report) = &self.report {
            findings::write(&mut text, report);
        }
        text.finish()
    }
}
