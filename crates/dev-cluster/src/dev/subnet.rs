//! Chooses each sandbox a /24 that the host does not use, and numbers the addresses in it. Each claim is a file, so
//! sandboxes that start concurrently get different subnets.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use membership_core::ranges::host::{Conflict, HostNetwork, conflict_of_new};
use serde::{Deserialize, Serialize};

/// The blocks in order of preference, one from each private range. A VPN rarely routes all three.
const BLOCKS: [Block; 3] = [Block([10, 89]), Block([172, 16]), Block([192, 168])];

/// The lowest third byte of a new subnet. Podman numbers its networks upwards from 10.89.0.0/24, and they have no route
/// while their containers are stopped. Home routers also prefer low numbers.
const FIRST_INDEX: u8 = 128;

/// The first two bytes of a subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Block([u8; 2]);

impl Block {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for Block {
    /// The only block of release 0.4.0 and earlier.
    fn default() -> Self {
        BLOCKS[0]
    }
}

/// The /24 in which the host reaches a sandbox's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Subnet {
    pub(super) block: Block,
    /// The third byte. It also numbers the sandbox's link and its other ranges.
    pub(super) index: u8,
}

impl Subnet {
    fn address(self, last: u8) -> Ipv4Addr {
        let Block([first, second]) = self.block;
        Ipv4Addr::new(first, second, self.index, last)
    }

    pub(super) fn network(self) -> IpNet {
        IpNet::new_assert(self.address(0).into(), 24)
    }

    /// Returns the host's address.
    pub(super) fn host(self) -> Ipv4Addr {
        self.address(1)
    }

    /// Returns the address of the router that leads to the gateway.
    pub(super) fn router(self) -> Ipv4Addr {
        self.address(2)
    }

    /// Returns a node's address. Addresses start at .11.
    pub(super) fn node(self, node: u16) -> Ipv4Addr {
        self.address(u8::try_from(10 + node).unwrap_or(u8::MAX))
    }

    /// Returns the address that `mesh chaos readdress` assigns. Spare addresses lie above those of the 200 nodes, so
    /// only 44 nodes have one.
    pub(super) fn spare_address(self, node: u16) -> Option<Ipv4Addr> {
        let last = u8::try_from(210 + node).ok().filter(|last| *last < u8::MAX)?;
        Some(self.address(last))
    }

    /// Returns the name of the host's end of the veth pair.
    pub(super) fn uplink(self) -> String {
        format!("mdev{}", self.index)
    }

    /// Returns all ranges that the host routes to a sandbox with this subnet.
    pub(super) fn ranges(self, dual_stack: bool, has_sites: bool) -> Vec<IpNet> {
        let mut ranges = vec![self.network()];
        if dual_stack {
            ranges.push(IpNet::new_assert(ipv6_of(self.address(0)).into(), 64));
        }
        if has_sites {
            ranges.extend([18, 19].map(|second| Self { block: Block([198, second]), ..self }.network()));
        }
        ranges
    }
}

/// Returns the IPv6 address that corresponds to a sandbox's IPv4 address.
pub(super) fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [.., subnet, last] = address.octets();
    Ipv6Addr::new(0xfd00, 0x10, 0x89, subnet.into(), 0, 0, 0, last.into())
}

/// Returns the host's wider routes, such as a VPN's `10.0.0.0/8`, of which these ranges would hide a part.
///
/// # Errors
/// Fails if a range would hide addresses that are certainly in use.
pub(super) fn hidden_routes(ranges: &[IpNet], networks: &[HostNetwork]) -> Result<Vec<Conflict>, Conflict> {
    let mut hidden = Vec::new();
    for range in ranges.iter().copied() {
        if let Some(conflict) = conflict_of_new(range, networks) {
            return Err(conflict);
        }

        let route = networks.iter().find(|network| network.overlaps(range));
        hidden.extend(route.map(|route| Conflict { range, network: route.clone() }));
    }
    Ok(hidden)
}

/// Returns the subnets that a new sandbox may use, those that hide the fewest routes first. Fails if there are none.
pub(super) fn rank(networks: &[HostNetwork], ranges_of: impl Fn(Subnet) -> Vec<IpNet>) -> Result<Vec<Subnet>> {
    let mut usable = Vec::new();
    let mut first_conflict = None;
    for block in BLOCKS {
        for index in FIRST_INDEX..=u8::MAX {
            let subnet = Subnet { block, index };
            match hidden_routes(&ranges_of(subnet), networks) {
                Ok(hidden) => usable.push((hidden.len(), subnet)),
                Err(conflict) => first_conflict = first_conflict.or(Some(conflict)),
            }
        }
    }

    if let Some(conflict) = first_conflict.filter(|_| usable.is_empty()) {
        bail!("this machine's networks leave no addresses for a cluster; for example, {conflict}");
    }

    // The sort is stable.
    usable.sort_by_key(|(hidden, _)| *hidden);
    Ok(usable.into_iter().map(|(_, subnet)| subnet).collect())
}

fn files(run: &Path) -> PathBuf {
    run.join(".subnets")
}

/// Claims an index for a sandbox. Returns `false` if another sandbox holds it.
pub(super) fn claim(run: &Path, name: &str, index: u8) -> Result<bool> {
    /// Removing the last other sandbox deletes the directory, perhaps just after it was created here.
    const ATTEMPTS: usize = 3;

    let path = files(run).join(index.to_string());
    let mut attempt = 1;
    loop {
        let created = fs::create_dir_all(files(run))
            .and_then(|()| OpenOptions::new().write(true).create_new(true).open(&path))
            .and_then(|mut file| file.write_all(name.as_bytes()));

        match created {
            Ok(()) => return Ok(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Ok(holder(run, index).is_some_and(|holder| holder == name));
            }
            Err(error) if error.kind() == ErrorKind::NotFound && attempt < ATTEMPTS => attempt += 1,
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        }
    }
}

/// Returns the name of the sandbox that holds an index.
pub(super) fn holder(run: &Path, index: u8) -> Option<String> {
    fs::read_to_string(files(run).join(index.to_string())).ok()
}

/// Releases an index.
pub(super) fn free(run: &Path, index: u8) -> Result<()> {
    match fs::remove_file(files(run).join(index.to_string())) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }

    // This succeeds only after the last index is released.
    let _ = fs::remove_dir(files(run));
    Ok(())
}

#[cfg(test)]
mod tests {
    use membership_core::ranges::host::Usage;

    use super::*;

    /// Parses a list such as `subnet:10.0.0.0/24 route:10.0.0.0/8`.
    fn networks(text: &str) -> Vec<HostNetwork> {
        let parse = |entry: &str| {
            let (usage, network) = entry.split_once(':').unwrap();
            let usage: Usage = serde_json::from_value(usage.into()).unwrap();
            HostNetwork { usage, network: network.parse().unwrap(), interface: "vpn0".into() }
        };
        text.split_whitespace().map(parse).collect()
    }

    #[test]
    fn prefers_a_subnet_that_the_host_does_not_use() {
        for (host, expected) in [
            ("", "10.89.128.0/24"),
            ("subnet:10.89.0.0/24 subnet:172.17.0.0/16 subnet:192.168.1.0/24", "10.89.128.0/24"),
            ("route:0.0.0.0/1 route:128.0.0.0/1", "10.89.128.0/24"),
            ("subnet:10.89.128.0/23", "10.89.130.0/24"),
            ("resolver:10.89.128.53/32", "10.89.129.0/24"),
            ("route:10.0.0.0/8", "172.16.128.0/24"),
            ("route:10.0.0.0/8 route:172.16.0.0/12", "192.168.128.0/24"),
            ("subnet:10.0.0.0/8 route:172.16.0.0/12 route:192.168.0.0/16", "172.16.128.0/24"),
            ("subnet:fd00:10:89:80::/64", "10.89.129.0/24"),
            ("subnet:198.19.128.0/24", "10.89.129.0/24"),
            ("subnet:198.18.0.0/16", "198.18.128.0/24 overlaps the subnet 198.18.0.0/16 on vpn0"),
        ] {
            let ranked = rank(&networks(host), |subnet| subnet.ranges(true, true));
            let first = ranked.map_or_else(|error| error.to_string(), |ranked| ranked[0].network().to_string());
            assert!(first.ends_with(expected), "{host}: {first}");
        }
    }

    #[test]
    fn only_a_wider_route_is_tolerated_at_a_restart() {
        let ranges = Subnet { block: Block::default(), index: 1 }.ranges(false, false);
        for (host, expected) in [
            ("subnet:10.89.2.0/24", Some(0)),
            ("route:10.0.0.0/8", Some(1)),
            ("subnet:10.89.1.0/24", None),
            ("subnet:10.89.0.0/16", None),
            ("route:10.89.1.64/26", None),
        ] {
            assert_eq!(hidden_routes(&ranges, &networks(host)).ok().map(|hidden| hidden.len()), expected, "{host}");
        }
    }

    #[test]
    fn an_index_has_one_holder_until_it_is_freed() {
        let run = tempfile::tempdir().unwrap();
        let claim = |name| claim(run.path(), name, 1).unwrap();
        assert_eq!([claim("a"), claim("b"), claim("a")], [true, false, true]);

        free(run.path(), 1).unwrap();
        free(run.path(), 1).unwrap();
        assert!(claim("b"));
        assert_eq!(holder(run.path(), 1).as_deref(), Some("b"));
    }

    #[test]
    fn numbers_addresses() {
        let subnet = Subnet { block: Block::default(), index: 7 };
        assert_eq!((subnet.host(), subnet.node(1)), (Ipv4Addr::new(10, 89, 7, 1), Ipv4Addr::new(10, 89, 7, 11)));
        assert_eq!(ipv6_of(subnet.node(1)).to_string(), "fd00:10:89:7::b");
    }
}
