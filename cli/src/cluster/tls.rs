//! Reports each node's TLS mode and certificate for `holdfast cluster status`.

use crate::connection::target::Target;
use client::api::{Node, NodeState, Tls};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const UNKNOWN: &str = "unknown";

/// By node name, the TLS mode and the certificate.
pub struct TlsStatus(BTreeMap<String, (&'static str, Option<Tls>)>);

fn mode(tls: Option<&Tls>) -> &'static str {
    match tls {
        None => "plain text",
        Some(Tls { trusts_previous_ca: true, .. }) => "TLS, rotating CA",
        Some(_) => "TLS only",
    }
}

impl TlsStatus {
    /// Queries all `nodes` that are up, concurrently.
    pub async fn query(target: &Target, nodes: &[Node]) -> Self {
        let report = async |node: &Node| {
            if node.state() != NodeState::Up {
                return None;
            }
            target.reach(node, QUERY_TIMEOUT).await.ok()?.get_node().await.ok()
        };
        let entry = async |node: &Node| {
            let status = match report(node).await {
                Some(report) => (mode(report.tls.as_ref()), report.tls),
                None => (UNKNOWN, None),
            };
            (node.name.clone(), status)
        };
        Self(join_all(nodes.iter().map(entry)).await.into_iter().collect())
    }

    /// A one-line summary, which names nodes only if they differ.
    pub fn line(&self) -> String {
        let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (name, (mode, tls)) in &self.0 {
            let ca = tls.as_ref().map(|tls| format!(", CA {}", tls.ca));
            groups.entry(format!("{mode}{}", ca.unwrap_or_default())).or_default().push(name);
        }
        let alike = groups.len() == 1;
        let group = |(how, names): (String, Vec<&str>)| {
            if alike { how } else { format!("{how} ({})", names.join(", ")) }
        };
        let mut parts: Vec<String> = groups.into_iter().map(group).collect();
        let first =
            self.0.values().filter_map(|(_, tls)| Some(tls.as_ref()?.expires_unix_seconds)).min();
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        if let Some(end) = first {
            let days = end.saturating_sub(now) / 86_400;
            parts.push(format!("certificates valid for {days} more days"));
        }
        format!("connections: {}", parts.join("; "))
    }

    pub fn json(&self) -> Value {
        let nodes = self.0.iter().map(|(name, (mode, tls))| {
            let (ca, ends) = tls.as_ref().map(|tls| (&tls.ca, tls.expires_unix_seconds)).unzip();
            (name, json!({"mode": mode, "ca": ca, "expires_unix_seconds": ends}))
        });
        nodes.collect()
    }
}
