//! Finds a node's address in the storage network.

use anyhow::{Context as _, Result};
use core::net::IpAddr;
use core::str::FromStr;
use types::ErrorCode;

/// An IPv4 or IPv6 subnet, parsed from CIDR notation.
#[derive(Clone, Copy, Debug)]
pub struct Subnet {
    address: IpAddr,
    prefix: u32,
}

impl FromStr for Subnet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (address, prefix) = text.split_once('/')?;
            let address: IpAddr = address.parse().ok()?;
            let prefix: u32 = prefix.parse().ok()?;
            let address_bits = if address.is_ipv4() { 32 } else { 128 };
            if prefix > address_bits {
                return None;
            }
            Some(Self { address, prefix })
        };
        parse().ok_or("accepted: a subnet such as 10.20.0.0/24 or fd00:20::/64")
    }
}

impl Subnet {
    fn contains(self, address: IpAddr) -> bool {
        let common = match (self.address, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common >= self.prefix
    }

    /// This node's address in the subnet: `preferred` if that is in it, or else the first one.
    ///
    /// # Errors
    /// If the node has none.
    pub fn own_address(self, preferred: IpAddr) -> Result<IpAddr> {
        let interfaces = nix::ifaddrs::getifaddrs().context("listing the node's addresses")?;
        let addresses = interfaces.filter_map(|interface| {
            let address = interface.address?;
            let v4 = address.as_sockaddr_in().map(|socket| IpAddr::V4(socket.ip()));
            v4.or_else(|| address.as_sockaddr_in6().map(|socket| IpAddr::V6(socket.ip())))
        });
        let addresses: Vec<IpAddr> = addresses.collect();
        let found =
            [&preferred].into_iter().chain(&addresses).find(|address| self.contains(**address));
        found.copied().with_context(|| {
            ErrorCode::RequirementMissing.tag(format!(
                "storageNetwork {}/{} contains none of this node's addresses {addresses:?}; add \
                 one, or correct the value",
                self.address, self.prefix
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn address_is_chosen_by_subnet() {
        let own = |subnet: &str| {
            let found =
                subnet.parse::<Subnet>().unwrap().own_address("2001:db8::2".parse().unwrap());
            found.map_or_else(|error| error.to_string(), |address| address.to_string())
        };
        assert_eq!(own("127.0.0.0/31"), "127.0.0.1");
        assert_eq!(own("2001:db8::/126"), "2001:db8::2");
        assert!(own("2001:db8::/127").contains("contains none"));
        for invalid in ["10.0.0.0", "10.0.0.0/33", "eth0/8"] {
            assert!(invalid.parse::<Subnet>().is_err(), "{invalid}");
        }
    }
}
