//! The sites of a sandbox: which nodes share a router, what the router does, and which addresses they have.
//!
//! | Range | Use |
//! |---|---|
//! | 198.18.x.0/24 | public addresses of single nodes |
//! | 198.19.x.0/24 | public addresses of routers |
//! | 192.168.1.0/24 | the LAN of every site except a public one |
//! | 100.64.0.0/24 | the link between the two routers of a double NAT |
//! | the sandbox's subnet | the host, and the addresses at which only the host reaches nodes behind a router |

use std::net::Ipv4Addr;

use anyhow::{Context, Result, anyhow, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// The LAN behind every NAT. Sites share it on purpose, as real homes do.
pub(super) const LAN: &str = "192.168.1.0/24";

/// A NAT router's address on its LAN.
pub(super) const LAN_GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);

/// How a site is connected to the internet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub(crate) enum SiteKind {
    /// Each node has a public address on its interface.
    Public,
    /// Each node has a private address that is mapped one to one to a public address, as in a cloud.
    Mapped,
    /// A home router that forwards Mesh's ports to the site's first node.
    Forwarded,
    /// A NAT that drops unsolicited packets and does not hairpin.
    Home,
    /// A NAT without a firewall.
    NoFirewall,
    /// A NAT that picks a random port for each destination.
    Strict,
    /// A home router behind a carrier's NAT.
    Double,
    /// A NAT that passes no UDP except DNS.
    Blocked,
}

impl SiteKind {
    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns whether the site's nodes share the router's public address.
    pub(crate) fn masquerades(self) -> bool {
        !matches!(self, Self::Public | Self::Mapped)
    }

    /// Returns whether other sites can dial the site's first node.
    fn is_reachable(self) -> bool {
        matches!(self, Self::Public | Self::Mapped | Self::Forwarded)
    }
}

/// One entry of `--sites`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SiteSpec {
    kind: SiteKind,
    nodes: u8,
}

impl SiteSpec {
    /// Parses `KIND:NODES`, or `KIND` for one node.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (kind, nodes) = text.split_once(':').unwrap_or((text, "1"));
        let kind = SiteKind::from_str(kind, false).map_err(|_| {
            let kinds: Vec<_> = SiteKind::value_variants().iter().map(|kind| kind.name()).collect();
            anyhow!("expected KIND:NODES, where KIND is one of {}", kinds.join(", "))
        })?;

        let nodes = nodes.parse().ok().filter(|nodes| *nodes > 0);
        Ok(Self { kind, nodes: nodes.context("expected KIND:NODES with a positive number of nodes, such as home:2")? })
    }
}

/// The sites of a sandbox and the links between them. A sandbox without sites is one LAN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Topology {
    /// The sites. Nodes are numbered in this order.
    pub(crate) sites: Vec<SiteSpec>,
    /// The delay between two sites in each direction, in milliseconds.
    pub(crate) delay_millis: u64,
    /// The packet loss between two sites in each direction, in thousandths.
    pub(crate) loss_per_mille: u16,
}

impl Topology {
    pub(crate) fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    /// Returns the number of nodes at all sites.
    pub(super) fn nodes(&self) -> u16 {
        self.sites.iter().fold(0, |sum: u16, site| sum.saturating_add(site.nodes.into()))
    }

    /// Checks that the other sites can join through the first node.
    pub(super) fn validate(&self) -> Result<()> {
        ensure!(
            self.sites.first().is_none_or(|first| first.kind.is_reachable()),
            "--sites: the other nodes join through the first site, so it must be public, mapped or forwarded"
        );
        Ok(())
    }

    /// Returns the sites of the sandbox that has this subnet.
    pub(super) fn layout(&self, subnet: u8) -> Vec<Site> {
        let mut sites: Vec<Site> = Vec::new();
        for (number, spec) in (1..=u8::MAX).zip(&self.sites) {
            let name = match sites.iter().filter(|site| site.kind == spec.kind).count() {
                0 => spec.kind.name(),
                earlier => format!("{}-{}", spec.kind.name(), earlier + 1),
            };

            let first_node = sites.last().map_or(1, |site| site.first_node + site.nodes);
            sites.push(Site { name, kind: spec.kind, number, first_node, nodes: spec.nodes.into(), subnet });
        }
        sites
    }
}

/// A site and its address plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Site {
    /// The kind's name, followed by a number from the second site of a kind on: `home`, `home-2`.
    pub(crate) name: String,
    pub(crate) kind: SiteKind,
    /// The site's position in `--sites`, starting at 1.
    pub(super) number: u8,
    /// The number of the site's first node.
    pub(super) first_node: u16,
    nodes: u16,
    subnet: u8,
}

impl Site {
    /// Returns whether the node with this number is at this site.
    pub(super) fn contains(&self, node: u16) -> bool {
        (self.first_node..self.first_node + self.nodes).contains(&node)
    }

    /// Returns the public address of the site's outermost router.
    pub(super) fn router_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 19, self.subnet, self.number)
    }

    /// Returns the default gateway of the site's nodes.
    pub(super) fn gateway(&self) -> Ipv4Addr {
        if self.kind == SiteKind::Public { Ipv4Addr::new(198, 18, self.subnet, 1) } else { LAN_GATEWAY }
    }

    /// Returns the address on a node's interface. `spare` selects the one that `mesh chaos readdress` assigns.
    pub(super) fn local_address(&self, node: u16, spare: bool) -> Ipv4Addr {
        match self.kind {
            SiteKind::Public => Ipv4Addr::new(198, 18, self.subnet, last_byte(node, spare)),
            _ => Ipv4Addr::new(192, 168, 1, last_byte(node - self.first_node + 1, spare)),
        }
    }

    /// Returns the source address that other sites see on a node's packets.
    pub(super) fn public_address(&self, node: u16, spare: bool) -> Ipv4Addr {
        match self.kind {
            SiteKind::Public => self.local_address(node, spare),
            SiteKind::Mapped => Ipv4Addr::new(198, 18, self.subnet, last_byte(node, false)),
            _ => self.router_address(),
        }
    }
}

/// Numbers addresses as a sandbox without sites does: from .11, and spare addresses from .211.
fn last_byte(index: u16, spare: bool) -> u8 {
    u8::try_from(index + if spare { 210 } else { 10 }).unwrap_or(u8::MAX)
}

/// Returns the internet router's public address. The sites see the host's connections come from it.
pub(super) fn internet_address(subnet: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 19, subnet, 254)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(sites: &str) -> Result<Topology> {
        let sites = sites.split(',').map(SiteSpec::parse).collect::<Result<_>>()?;
        let topology = Topology { sites, ..Topology::default() };
        topology.validate().map(|()| topology)
    }

    #[test]
    fn nat_sites_share_a_private_subnet_and_differ_in_public_addresses() {
        let sites = topology("public,home:2,mapped:1,home:1").unwrap().layout(7);
        let describe = |node| {
            let site = sites.iter().find(|site| site.contains(node)).unwrap();
            format!("{} {} {}", site.name, site.local_address(node, false), site.public_address(node, false))
        };
        assert_eq!(
            [1, 2, 3, 4, 5].map(describe),
            [
                "public 198.18.7.11 198.18.7.11",
                "home 192.168.1.11 198.19.7.2",
                "home 192.168.1.12 198.19.7.2",
                "mapped 192.168.1.11 198.18.7.14",
                "home-2 192.168.1.11 198.19.7.4",
            ]
        );
    }

    #[test]
    fn rejects_invalid_sites() {
        for (sites, message) in [
            ("home:2,public:1", "must be public, mapped or forwarded"),
            ("public:1,office:1", "one of public, mapped, forwarded, home, nofirewall, strict, double, blocked"),
            ("public:0", "positive number"),
            ("public:", "positive number"),
            ("public:1,", "KIND is one of"),
        ] {
            let error = topology(sites).unwrap_err().to_string();
            assert!(error.contains(message), "{sites}: {error}");
        }
    }
}
