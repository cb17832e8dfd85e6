//! The lab's network: one namespace per node, and one more (the hub) with the bridge that connects
//! them. The host's own namespace is not modified.

use crate::exec::{run, run_with_input};
use crate::layout::Layout;
use anyhow::{Context as _, Result};

const CUT_TABLE: &str = "holdfast_cut";

/// Creates the hub namespace with its bridge.
///
/// # Errors
/// If `ip` fails.
pub fn create_hub(layout: &Layout) -> Result<()> {
    let hub = layout.hub();
    run("ip", &["netns", "add", &hub])?;
    let address = format!("{}/24", layout.hub_address());
    for args in [
        vec!["link", "set", "lo", "up"],
        vec!["link", "add", "br0", "type", "bridge"],
        vec!["addr", "add", &address, "dev", "br0"],
        vec!["link", "set", "br0", "up"],
    ] {
        ip_in(&hub, &args)?;
    }
    // The bridge models a switch. With br_netfilter loaded, every frame would pass through
    // iptables, which adds a tenth to the cost of a write.
    let unfiltered = "f=/proc/sys/net/bridge/bridge-nf-call-iptables; [ ! -w $f ] || echo 0 >$f";
    let enter = format!("--net={}", Layout::namespace_path(&hub).display());
    run("nsenter", &[&enter, "sh", "-c", unfiltered]).map(drop)
}

/// Creates a node's namespace and connects it to the bridge.
///
/// # Errors
/// If `ip` fails.
pub fn create_node(layout: &Layout, node: u64) -> Result<()> {
    let (hub, namespace) = (layout.hub(), layout.namespace(node));
    let port = format!("port{node}");
    run("ip", &["netns", "add", &namespace])?;
    ip_in(
        &hub,
        &["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &namespace],
    )?;
    ip_in(&hub, &["link", "set", &port, "master", "br0", "up"])?;
    let address = format!("{}/24", layout.address(node));
    ip_in(&namespace, &["link", "set", "lo", "up"])?;
    ip_in(&namespace, &["addr", "add", &address, "dev", "eth0"])?;
    ip_in(&namespace, &["link", "set", "eth0", "up"])
}

/// Removes the host's address from a node's interface, so that its virtual machine can use it.
///
/// # Errors
/// If `ip` fails.
pub fn hand_over(layout: &Layout, node: u64) -> Result<()> {
    ip_in(&layout.namespace(node), &["addr", "flush", "dev", "eth0"])
}

fn ip_in(namespace: &str, args: &[&str]) -> Result<()> {
    let mut all = vec!["-n", namespace];
    all.extend(args);
    run("ip", &all).map(drop)
}

/// Removes a namespace with all its links; its processes must be gone.
///
/// # Errors
/// If `ip` fails.
pub fn remove(namespace: &str) -> Result<()> {
    run("ip", &["netns", "del", namespace]).map(drop)
}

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
    nft(layout, node, &["-f", "-"], &rules).map(drop).context("cutting the node off")
}

/// Undoes [`cut`]. It is not an error if the node was not cut off.
///
/// # Errors
/// If `nft` fails.
pub fn heal(layout: &Layout, node: u64) -> Result<()> {
    // Add the table first, so that deleting it succeeds even if it did not exist.
    let rules = format!("table inet {CUT_TABLE}\ndelete table inet {CUT_TABLE}\n");
    nft(layout, node, &["-f", "-"], &rules).map(drop).context("healing the node")
}

/// Whether [`cut`] is in force.
///
/// # Errors
/// If `nft` fails.
pub fn is_cut(layout: &Layout, node: u64) -> Result<bool> {
    Ok(nft(layout, node, &["list", "tables"], "")?.contains(CUT_TABLE))
}

fn nft(layout: &Layout, node: u64, args: &[&str], input: &str) -> Result<String> {
    let enter =
        format!("--net={}", Layout::namespace_path(&layout.namespace(node)).to_string_lossy());
    let mut all = vec![enter.as_str(), "nft"];
    all.extend(args);
    run_with_input("nsenter", &all, input)
}
