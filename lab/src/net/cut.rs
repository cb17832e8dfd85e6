//! Network partitions: a firewall on one node that drops its traffic.

use super::topology::nft;
use crate::layout::Layout;
use anyhow::{Context as _, Result};

const CUT_TABLE: &str = "holdfast_cut";

/// Which of a node's packets are dropped. Loopback traffic is never dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// All packets.
    All,
    /// Incoming packets.
    Incoming,
    /// Outgoing packets.
    Outgoing,
    /// Packets with this TCP source or destination port.
    Port(u16),
}

impl Cut {
    /// Rules of the input and the output chain.
    fn rules(self) -> (String, String) {
        let all = "drop".to_owned();
        match self {
            Self::All => (all.clone(), all),
            Self::Incoming => (all, String::new()),
            Self::Outgoing => (String::new(), all),
            Self::Port(port) => {
                let rule = format!("tcp dport {port} drop\ntcp sport {port} drop");
                (rule.clone(), rule)
            }
        }
    }
}

/// Silently drops the node's packets that `cut` selects, replacing any earlier cut.
///
/// # Errors
/// If `nft` fails.
pub fn cut(layout: &Layout, node: u64, cut: Cut) -> Result<()> {
    let (input, output) = cut.rules();
    // Traffic within the node still passes: loopback, and pod to pod. Pod traffic to other nodes
    // goes through the forward chain.
    let rules = format!(
        "table inet {CUT_TABLE}
         delete table inet {CUT_TABLE}
         table inet {CUT_TABLE} {{
           chain incoming {{
             {input}
           }}
           chain outgoing {{
             {output}
           }}
           chain input {{
             type filter hook input priority -300; policy accept;
             iifname \"eth0\" jump incoming
           }}
           chain forward {{
             type filter hook forward priority -300; policy accept;
             iifname \"eth0\" jump incoming
             oifname \"eth0\" jump outgoing
           }}
           chain output {{
             type filter hook output priority -300; policy accept;
             oifname \"eth0\" jump outgoing
           }}
         }}
        "
    );
    nft(&layout.namespace(node), &["-f", "-"], &rules).map(drop).context("cutting the node off")
}

/// Undoes [`cut`]. It is not an error if the node was not cut off.
///
/// # Errors
/// If `nft` fails.
pub fn heal(layout: &Layout, node: u64) -> Result<()> {
    // Add the table first, so that deleting it succeeds even if it did not exist.
    let rules = format!("table inet {CUT_TABLE}\ndelete table inet {CUT_TABLE}\n");
    nft(&layout.namespace(node), &["-f", "-"], &rules).map(drop).context("healing the node")
}

/// Whether [`cut`] is in force.
///
/// # Errors
/// If `nft` fails.
pub fn is_cut(layout: &Layout, node: u64) -> Result<bool> {
    Ok(nft(&layout.namespace(node), &["list", "tables"], "")?.contains(CUT_TABLE))
}
