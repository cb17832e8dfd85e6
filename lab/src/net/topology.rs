//! Creates and removes the namespaces, the bridge and the links between them.

use crate::exec::{run, run_with_input};
use crate::layout::Layout;
use anyhow::Result;

/// Without an address of its own, a bridge changes its address when ports come and go.
const BRIDGE_MAC: &str = "02:00:00:00:00:fe";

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
        vec!["link", "add", "br0", "address", BRIDGE_MAC, "type", "bridge"],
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
    let hub = layout.hub();
    let namespace = layout.namespace(node);
    let port = port(node);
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
pub fn release_address(layout: &Layout, node: u64) -> Result<()> {
    ip_in(&layout.namespace(node), &["addr", "flush", "dev", "eth0"])
}

pub(super) fn ip_in(namespace: &str, args: &[&str]) -> Result<()> {
    let mut all = vec!["-n", namespace];
    all.extend(args);
    run("ip", &all).map(drop)
}

/// Undoes [`create_node`], so that it can be repeated at once. The node's processes must be gone.
///
/// # Errors
/// If `ip` fails.
pub fn remove_node(layout: &Layout, node: u64) -> Result<()> {
    // The kernel deletes the links of a deleted namespace only later.
    ip_in(&layout.hub(), &["link", "del", &port(node)])?;
    remove(&layout.namespace(node))
}

/// Removes a namespace with all its links; its processes must be gone.
///
/// # Errors
/// If `ip` fails.
pub fn remove(namespace: &str) -> Result<()> {
    run("ip", &["netns", "del", namespace]).map(drop)
}

pub(super) fn nft(namespace: &str, args: &[&str], input: &str) -> Result<String> {
    let enter = format!("--net={}", Layout::namespace_path(namespace).display());
    run_with_input("nsenter", &[&[enter.as_str(), "nft"], args].concat(), input)
}

/// The hub's end of the link to `node`.
pub(super) fn port(node: u64) -> String {
    format!("port{node}")
}
