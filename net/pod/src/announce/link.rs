//! Lists this machine's broadcast-capable links and their subnets.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;

use crate::host_networks::subnet;
use crate::netlink::Mac;

/// A network interface that supports broadcast and multicast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface index.
    pub index: u32,
    /// The hardware address.
    pub(super) mac: Mac,
    /// This machine's addresses on the link, with their prefix lengths.
    pub(super) subnets: Vec<IpNet>,
    /// The link-layer socket address for sending raw frames. `None` in tests.
    pub(super) address: Option<LinkAddr>,
}

impl Link {
    /// Lists the links that have a carrier in the calling thread's network namespace.
    ///
    /// # Errors
    /// Fails if the interfaces cannot be listed.
    pub fn all() -> io::Result<Vec<Self>> {
        let mut links: BTreeMap<String, Self> = BTreeMap::new();
        let mut subnets: Vec<(String, IpNet)> = Vec::new();

        // `IFF_LOWER_UP` stands for a link that is up and has a carrier.
        let required_flags =
            InterfaceFlags::IFF_LOWER_UP | InterfaceFlags::IFF_BROADCAST | InterfaceFlags::IFF_MULTICAST;
        // `getifaddrs` returns one entry for each address of a link, including its hardware address.
        for entry in getifaddrs()?.filter(|entry| entry.flags.contains(required_flags)) {
            let Some(address) = entry.address else { continue };
            if let Some(address) = address.as_link_addr().copied()
                && let (Some(mac), Ok(index)) = (address.addr(), u32::try_from(address.ifindex()))
            {
                let link = Self { index, mac, subnets: Vec::new(), address: Some(address) };
                links.insert(entry.interface_name.clone(), link);
            }
            subnets.extend(subnet(&entry).map(|subnet| (entry.interface_name, subnet)));
        }

        for (name, subnet) in subnets {
            if let Some(link) = links.get_mut(&name) {
                link.subnets.push(subnet);
            }
        }
        Ok(links.into_values().filter(|link| !link.subnets.is_empty()).collect())
    }

    /// Returns whether `address` is in one of the link's subnets and is not this machine's own address.
    pub(super) fn is_on_link(&self, address: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(&address))
            && self.subnets.iter().all(|subnet| subnet.addr() != address)
    }

    /// Returns this machine's addresses in those subnets of the link that overlap one of the inclusive ranges.
    pub fn addresses_near(&self, ranges: &[(IpAddr, IpAddr)]) -> Vec<IpAddr> {
        let overlaps = |subnet: &&IpNet| {
            ranges.iter().any(|(first, last)| *first <= subnet.broadcast() && subnet.network() <= *last)
        };
        self.subnets.iter().filter(overlaps).map(IpNet::addr).collect()
    }

    /// Returns whether a machine with these addresses is on the link. A match in one IP family is enough.
    pub fn contains_any(&self, addresses: &[IpAddr]) -> bool {
        addresses.iter().any(|address| self.subnets.iter().any(|subnet| subnet.contains(address)))
    }
}

#[cfg(test)]
impl Link {
    pub(super) fn fake(index: u32, subnets: &[&str]) -> Self {
        let subnets = subnets.iter().map(|subnet| subnet.parse().unwrap()).collect();
        Self { index, mac: [2; 6], subnets, address: None }
    }
}
