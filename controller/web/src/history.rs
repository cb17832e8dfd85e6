//! Samples the statistics of every volume once a minute, and those of a volume that a user is
//! viewing more often. Each controller keeps its own samples, in memory.

use crate::series::{Reading, Series};
use crate::view::to_json;
use axum::body::Bytes;
use client::Client;
use client::api::{ClusterView, Node};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::Mutex;
use tokio::time::sleep;

/// Interval between samples of all volumes.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between samples of a volume that is being viewed, in milliseconds.
const WATCHED_MS: u64 = 3000;
/// Timeout for a node's response.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct History {
    cluster: Client,
    /// By volume id.
    series: Mutex<HashMap<String, Series>>,
}

impl History {
    pub fn start(cluster: &Client) -> Arc<Self> {
        let history = Arc::new(Self { cluster: cluster.clone(), series: Mutex::default() });
        tokio::spawn(Arc::clone(&history).run());
        history
    }

    async fn run(self: Arc<Self>) {
        let mut nodes = Vec::new();
        loop {
            // If the call fails, keep the previous list of nodes.
            if let Ok(cluster) = self.cluster.view_cluster(ClusterView::Members).await {
                nodes = cluster.nodes;
            }
            self.read(&nodes, |_| true).await;
            let now = unix_ms();
            self.series.lock().await.retain(|_, series| series.expire(now));
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    async fn read(&self, nodes: &[Node], wanted: impl Fn(&str) -> bool) {
        let now = unix_ms();
        let answers = self.cluster.with_deadline(NODE_TIMEOUT).gather_statistics(nodes).await;
        let mut series = self.series.lock().await;
        for node in answers.into_values().flatten() {
            for volume in node.volumes.iter().filter(|volume| wanted(&volume.volume_id)) {
                if let Some(reading) = Reading::of(&node, volume, now) {
                    series.entry(volume.volume_id.clone()).or_default().record(reading);
                }
            }
        }
    }

    /// The samples of a volume that end after `after_ms` (Unix time). If the volume is attached, a
    /// new sample is taken first when one is due.
    pub async fn of(&self, volume_id: &str, after_ms: u64, attached_node: Option<&Node>) -> Bytes {
        let read_ms = self.series.lock().await.get(volume_id).map_or(0, Series::read_ms);
        if let Some(attached_node) = attached_node
            && unix_ms().abs_diff(read_ms) >= WATCHED_MS
        {
            self.read(core::slice::from_ref(attached_node), |id| id == volume_id).await;
        }
        let samples = self.series.lock().await.get(volume_id).map(|series| series.after(after_ms));
        to_json(&json!({"now_ms": unix_ms(), "samples": samples.unwrap_or_default()}))
    }
}

fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
