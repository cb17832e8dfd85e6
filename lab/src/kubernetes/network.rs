//! The addresses of a Kubernetes cluster, which are either all IPv4 or all IPv6.

use super::{Cluster, Tuning};
use crate::exec::run;
use anyhow::Result;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The port of each API server, and of their load balancer.
pub(super) const API_PORT: u16 = 6443;
/// In a stacked control plane, the API server of the same node.
pub(super) const LOCAL_API: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), API_PORT);
/// The address of the Service kube-dns in `coredns.yaml`.
const DNS_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

impl Cluster {
    /// The cluster's form of an address of the lab's network.
    pub(super) fn ip(&self, address: Ipv4Addr) -> IpAddr {
        let [.., lab, host] = address.octets().map(u16::from);
        if self.ipv6 {
            Ipv6Addr::new(0xfd00, 0x77, lab, 0, 0, 0, 0, host).into()
        } else {
            address.into()
        }
    }

    /// The address of the hub.
    pub(super) fn hub_ip(&self) -> IpAddr {
        self.ip(self.layout.hub_address())
    }

    /// The API server in the hub, or the load balancer of a stacked control plane.
    pub(super) fn api(&self) -> SocketAddr {
        SocketAddr::new(self.hub_ip(), API_PORT)
    }

    /// The API server that kubelet and kube-proxy use.
    pub(super) fn api_of_nodes(&self) -> SocketAddr {
        match self.stacked {
            None | Some(Tuning::Balancer) => self.api(),
            Some(Tuning::Defaults | Tuning::Advised | Tuning::K3s) => LOCAL_API,
        }
    }

    /// The name server of all pods.
    pub(super) fn dns(&self) -> IpAddr {
        if self.stacked.is_some() { DNS_SERVICE.into() } else { self.hub_ip() }
    }

    /// The pod address range of a node.
    pub(super) fn pods(&self, node: u64) -> String {
        if self.ipv6 { format!("fd00:88:{node}::/64") } else { format!("10.88.{node}.0/24") }
    }

    /// The address range for Services, and its first address, which is the API server's.
    pub(super) const fn services(&self) -> (&'static str, &'static str) {
        if self.ipv6 { ("fd00:96::/112", "fd00:96::1") } else { ("10.96.0.0/16", "10.96.0.1") }
    }

    /// In an IPv6 cluster, replaces the `address` that the lab has given to `device`.
    pub(super) fn readdress(&self, namespace: &str, device: &str, address: Ipv4Addr) -> Result<()> {
        if self.ipv6 {
            run("ip", &["-n", namespace, "-4", "addr", "flush", "dev", device])?;
            let address = format!("{}/64", self.ip(address));
            run("ip", &["-n", namespace, "addr", "add", &address, "dev", device, "nodad"])?;
        }
        Ok(())
    }
}
