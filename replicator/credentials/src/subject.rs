//! The subject of a certificate, and how it is encoded in DNS names.

use core::fmt;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use types::{ClusterId, GroupSnapshotId, NodeId, VolumeId};

/// The domain of all names. `.internal` cannot be registered publicly.
const DOMAIN: &str = "holdfast.internal";
/// An additional name of every node, for clients that accept any node.
const ANY: &str = "node";
/// The name of the metrics server. It is the same in all clusters, because the chart is rendered
/// before the cluster has a UUID. Clusters are distinguished by their CAs.
pub const METRICS_NAME: &str = "metrics.holdfast.internal";

/// The node or role that a certificate identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// A node: its replicator, and root on that machine.
    Node(NodeId),
    /// The CSI controller, and the backup controller.
    Controller,
    /// The failover controller.
    Failover,
    /// A metrics scraper such as Prometheus. It may only read metrics.
    Scraper,
    /// A user of the command line, with full access.
    Administrator,
    /// A user or program with read-only access.
    Observer,
    /// A user of the web UI's actions, who can neither read nor delete a volume.
    Operator,
    /// The server of the webhooks, the web UI and the metrics. It has read-only access.
    Web,
    /// A data mover outside Kubernetes. It may only read snapshots.
    Mover,
    /// The data mover of one backup. It may only read the snapshots of this group.
    GroupMover(GroupSnapshotId),
    /// The data mover of a restore. It may only write this volume, until that is complete.
    Restorer(VolumeId),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Controller => f.write_str("the CSI controller"),
            Self::Failover => f.write_str("the failover controller"),
            Self::Scraper => f.write_str("a metrics scraper"),
            Self::Administrator => f.write_str("an administrator"),
            Self::Observer => f.write_str("an observer"),
            Self::Operator => f.write_str("an operator"),
            Self::Web => f.write_str("the web server"),
            Self::Mover => f.write_str("a data mover"),
            Self::GroupMover(group) => write!(f, "the backup of {group}"),
            Self::Restorer(volume) => write!(f, "the restore of {volume}"),
        }
    }
}

impl Subject {
    /// The DNS names in its certificate.
    #[must_use]
    pub fn names(self, cluster: ClusterId) -> Vec<String> {
        let labels = match self {
            Self::Node(node) => vec![format!("{ANY}-{node}"), ANY.to_owned()],
            Self::Controller => vec!["controller".to_owned()],
            Self::Failover => vec!["failover".to_owned()],
            Self::Scraper => vec!["scraper".to_owned()],
            Self::Administrator => vec!["administrator".to_owned()],
            Self::Observer => vec!["observer".to_owned()],
            Self::Operator => vec!["operator".to_owned()],
            Self::Web => vec!["web".to_owned()],
            Self::Mover => vec!["mover".to_owned()],
            Self::GroupMover(group) => vec![format!("mover-{group}")],
            Self::Restorer(volume) => vec![format!("restorer-{volume}")],
        };
        let names = labels.into_iter().map(|label| format!("{label}.{cluster}.{DOMAIN}"));
        let mut names = Vec::from_iter(names);
        if matches!(self, Self::Controller | Self::Web) {
            names.push(METRICS_NAME.to_owned());
        }
        names
    }

    /// Parses the cluster and the subject from the DNS names of a certificate.
    pub fn named<'n>(names: impl IntoIterator<Item = &'n str>) -> Option<(ClusterId, Self)> {
        names.into_iter().find_map(|name| {
            let (label, rest) = name.split_once('.')?;
            let cluster = rest.strip_suffix(DOMAIN)?.strip_suffix('.')?.parse().ok()?;
            let subject = match label {
                "controller" => Self::Controller,
                "failover" => Self::Failover,
                "scraper" => Self::Scraper,
                "administrator" => Self::Administrator,
                "observer" => Self::Observer,
                "operator" => Self::Operator,
                "web" => Self::Web,
                "mover" => Self::Mover,
                _ if let Some(group) = label.strip_prefix("mover-") => {
                    Self::GroupMover(group.parse().ok()?)
                }
                _ if let Some(volume) = label.strip_prefix("restorer-") => {
                    Self::Restorer(volume.parse().ok()?)
                }
                _ => {
                    let number = label.strip_prefix(ANY)?.strip_prefix('-')?;
                    let node = NodeId(number.parse().ok().filter(|number| *number > 0)?);
                    // One node must not have two spellings.
                    if node.to_string() != number {
                        return None;
                    }
                    Self::Node(node)
                }
            };
            Some((cluster, subject))
        })
    }
}

/// The name that the certificate of `node` must have, or that of any node if `node` is `None`.
pub(crate) fn server_name(cluster: ClusterId, node: Option<NodeId>) -> ServerName<'static> {
    let label = node.map_or_else(|| ANY.to_owned(), |node| format!("{ANY}-{node}"));
    let name = format!("{label}.{cluster}.{DOMAIN}");
    // A label of at most 25 characters, a UUID and the domain always form a valid DNS name.
    ServerName::try_from(name).unwrap_or_else(|_| unreachable!("not a DNS name"))
}
