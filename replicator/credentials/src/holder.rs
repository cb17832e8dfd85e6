//! Whom a certificate names.

use core::fmt;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use types::{ClusterId, NodeId};

/// The domain of all names; nobody can register in it.
const DOMAIN: &str = "holdfast.internal";
/// What every node is called besides: for those who ask whichever is there.
const ANY: &str = "node";
/// What the server of the metrics is called. It is the same in all clusters, because a chart is written before its cluster has a
/// UUID; their authorities tell them apart.
pub const METRICS_NAME: &str = "metrics.holdfast.internal";

/// Who has a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Holder {
    /// A node: its replicator, and whoever is root there.
    Node(NodeId),
    /// The CSI controller, with the web page and the metrics that it serves.
    Controller,
    /// The failover controller.
    Failover,
    /// Prometheus or the like: it reads metrics, and nothing else.
    Scraper,
    /// A person with the command line.
    Administrator,
    /// A person or a program that only looks.
    Observer,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Controller => f.write_str("the CSI controller"),
            Self::Failover => f.write_str("the failover controller"),
            Self::Scraper => f.write_str("a scraper of metrics"),
            Self::Administrator => f.write_str("an administrator"),
            Self::Observer => f.write_str("an observer"),
        }
    }
}

impl Holder {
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
        };
        let names = labels.into_iter().map(|label| format!("{label}.{cluster}.{DOMAIN}"));
        names.chain((self == Self::Controller).then(|| METRICS_NAME.to_owned())).collect()
    }

    /// Whom these names of a certificate stand for, and in which cluster.
    pub fn named<'n>(names: impl IntoIterator<Item = &'n str>) -> Option<(ClusterId, Self)> {
        names.into_iter().find_map(|name| {
            let (label, rest) = name.split_once('.')?;
            let cluster = rest.strip_suffix(DOMAIN)?.strip_suffix('.')?.parse().ok()?;
            let holder = match label {
                "controller" => Self::Controller,
                "failover" => Self::Failover,
                "scraper" => Self::Scraper,
                "administrator" => Self::Administrator,
                "observer" => Self::Observer,
                _ => {
                    let number = label.strip_prefix(ANY)?.strip_prefix('-')?;
                    let node = NodeId(number.parse().ok().filter(|number| *number > 0)?);
                    // One node must not have two spellings.
                    (node.to_string() == number).then_some(Self::Node(node))?
                }
            };
            Some((cluster, holder))
        })
    }
}

/// What `node`, or any node if it is `None`, must be able to show.
pub(crate) fn server_name(cluster: ClusterId, node: Option<NodeId>) -> ServerName<'static> {
    let label = node.map_or_else(|| ANY.to_owned(), |node| format!("{ANY}-{node}"));
    let name = format!("{label}.{cluster}.{DOMAIN}");
    // A label of at most 25 characters, a UUID and the domain: a name by construction.
    ServerName::try_from(name).unwrap_or_else(|_| unreachable!("not a DNS name"))
}
