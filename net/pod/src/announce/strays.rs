//! Keeps TCP connections open when their pool address moves to another node (ADR 156).
//!
//! A connection's NAT state stays on the node that accepted it. Any other node would send its packets to a new
//! endpoint, which resets it. Each node therefore forwards such stray packets, with their addresses unchanged, to the
//! node that would hold the address in its absence. That node responds to the client directly.
//!
//! The rules have their own tables, because the `inet` family lacks `dup`. They act only on a mark from the Services
//! table, so they do nothing after a rollback.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use super::election::{Location, rank};
use super::{Assignment, Candidate, Contact, Link, ServiceAddress};
use crate::services::chain::header;
use crate::services::skeleton::STRAY_MARK;
use crate::services::{Family, Nft, NftError};

pub(crate) const TABLE: &str = "mesh_strays";
const CHAIN: &str = "strays";

/// The first node lowers a stray packet's TTL to this value, which is below that of any client's packets.
const FIRST_TTL: u8 = 12;

/// A packet is forwarded at most twice: to the holder, and on to its stand-in. It then reaches an endpoint.
const LAST_TTL: u8 = FIRST_TTL - 2;

/// The number of rules that come before those for the next hops.
const FIXED_RULES: usize = 3;

/// The neighbour that gets the stray packets for each address.
type NextHops = BTreeMap<Assignment, IpAddr>;

/// Chooses the next hops. A suspected node remains one, so that its clients see packet loss instead of a reset. The
/// clients of a node that has given up get the reset, and connect again.
pub fn next_hops(service_addresses: &[ServiceAddress], links: &[Link], others: &[Candidate]) -> NextHops {
    let hops = service_addresses.iter().filter_map(|service| {
        let Location { assignment, link, mut neighbours } = service.locate(links, others)?;
        neighbours.retain(|other| other.contact != Contact::Dead);
        neighbours.retain(|other| !(other.has_given_up.pods || (service.is_api && other.has_given_up.api)));
        neighbours.retain(|other| service.is_eligible(&other.name) || service.endpoint_nodes.contains(&other.name));

        let node = neighbours.into_iter().max_by_key(|other| rank(&other.name, service.address))?;
        Some((assignment, address_on_link(node, link, service.address)?))
    });
    hops.collect()
}

/// Returns the addresses for which this node must respond in order to be a next hop.
pub fn own_next_hops(service_addresses: &[ServiceAddress], links: &[Link], own: &str) -> Vec<Assignment> {
    let hops = service_addresses.iter().filter(|service| service.address.is_ipv6()).filter_map(|service| {
        let link = service.locate(links, &[])?.link.index;
        Some(Assignment { link, address: derived_address(own, service.address) })
    });
    hops.collect()
}

/// Returns a node's address on the link, in the IP family of `pool_address`. Returns `None` if an IPv4 address is
/// needed and the node has none there.
fn address_on_link(node: &Candidate, link: &Link, pool_address: IpAddr) -> Option<IpAddr> {
    let family = Family::of(&pool_address);
    let recorded =
        node.addresses.iter().copied().find(|address| Family::of(address) == family && link.is_on_link(*address));
    recorded.or_else(|| (family == Family::V6).then(|| derived_address(&node.name, pool_address)))
}

/// Returns a link-local address for a node, because most members record only an IPv4 address. It differs between
/// clusters, whose nodes may have the same names. Must never change, because nodes of different versions have to agree.
fn derived_address(node: &str, pool_address: IpAddr) -> IpAddr {
    let mut octets = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0).octets();
    octets[8..].copy_from_slice(&rank(node, pool_address)[..8]);
    octets.into()
}

/// Keeps the kernel's rules in sync with the next hops.
#[derive(Debug, Default)]
pub struct StrayForwarder {
    nft: Nft,
    /// `None` if the kernel's state is unknown.
    installed: Option<NextHops>,
}

impl StrayForwarder {
    /// Installs the rules, unless the kernel has them.
    ///
    /// # Errors
    /// Fails on a kernel without `nft_dup_ipv4` or, for an IPv6 address, `nft_dup_ipv6`.
    pub async fn sync(&mut self, hops: NextHops) -> Result<(), NftError> {
        if self.installed.as_ref() != Some(&hops) {
            self.installed = None;
            self.nft.run(&rules(&hops)).await?;
            self.installed = Some(hops);
        }
        Ok(())
    }

    /// Makes the next [`Self::sync`] restore the rules if another program has changed them.
    pub async fn verify(&mut self) {
        let Some(hops) = &self.installed else { return };

        for family in Family::ALL {
            let forwards = hops.values().filter(|hop| Family::of(hop) == family).count();
            let expected = (forwards > 0).then_some(FIXED_RULES + forwards);

            let listed = self.nft.listed(&table(family)).await;
            if !listed.is_ok_and(|table| table.and_then(|table| table.chains.get(CHAIN).copied()) == expected) {
                self.installed = None;
                return;
            }
        }
    }
}

fn table(family: Family) -> String {
    format!("{} {TABLE}", header(family))
}

/// Renders the commands that delete the tables, whether or not they exist.
pub(crate) fn removal() -> String {
    Family::ALL.map(table).map(|table| format!("table {table}\ndelete table {table}\n")).concat()
}

/// Renders the commands that replace the tables with rules for these next hops.
fn rules(hops: &NextHops) -> String {
    let mut text = removal();
    for (family, ttl) in [(Family::V4, "ip ttl"), (Family::V6, "ip6 hoplimit")] {
        let ip = header(family);
        let mut forwards = String::new();
        for (Assignment { link, address }, hop) in hops.iter().filter(|(_, hop)| Family::of(hop) == family) {
            forwards += &format!("iif {link} {ip} daddr {address} dup to {hop} device {link} drop\n");
        }
        if forwards.is_empty() {
            continue;
        }

        // `dup` decrements the TTL.
        text += &format!(
            "table {ip} {TABLE} {{
                chain {CHAIN} {{
                    type filter hook prerouting priority -120; policy accept;
                    meta mark != {STRAY_MARK} accept
                    {ttl} <= {LAST_TTL} accept
                    {ttl} > {FIRST_TTL} {ttl} set {FIRST_TTL}
                    {forwards}
                }}
            }}\n"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_rewritten_only_if_they_are_damaged_as_root() {
        let machine = crate::testing::lab::Machine::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let hop = (Assignment { link: 1, address: [10, 0, 0, 240].into() }, IpAddr::from([10, 0, 0, 2]));
        let mut forwarder = StrayForwarder::default();

        for (command, is_intact) in [("nft add table ip other", true), ("nft flush table ip mesh_strays", false)] {
            machine.run(|| runtime.block_on(forwarder.sync([hop].into())).unwrap());
            machine.shell(command);

            machine.run(|| runtime.block_on(forwarder.verify()));
            assert_eq!(forwarder.installed.is_some(), is_intact, "{command}");
        }
    }

    #[test]
    fn strays_go_to_the_best_other_node_until_it_is_dead() {
        let links = [Link::fake(1, &["10.0.0.9/24"])];
        let cluster = ServiceAddress::new([10, 0, 0, 240].into());
        let local = ServiceAddress { nodes: Some(["node-1".into()].into()), ..cluster.clone() };
        let unready = ServiceAddress { endpoint_nodes: ["node-2".into()].into(), ..local.clone() };
        let ip = |host: u8| IpAddr::from([10, 0, 0, host]);
        let node = |host, contact| Candidate::fit(&format!("node-{host}"), vec![ip(host)], contact);

        // Node 2 has the higher rank.
        let cases = [
            (&cluster, [Contact::Stable, Contact::Stable], Some(2)),
            (&cluster, [Contact::Stable, Contact::Suspected], Some(2)),
            (&cluster, [Contact::Stable, Contact::Dead], Some(1)),
            (&cluster, [Contact::Dead, Contact::Dead], None),
            (&local, [Contact::Stable, Contact::Stable], Some(1)),
            (&unready, [Contact::Stable, Contact::Suspected], Some(2)),
        ];
        for (service, [first, second], expected) in cases {
            let hops = next_hops(std::slice::from_ref(service), &links, &[node(1, first), node(2, second)]);
            assert_eq!(hops.into_values().next(), expected.map(ip), "{service:?} {first:?} {second:?}");
        }
    }

    #[test]
    fn node_that_has_given_up_gets_no_packets_that_it_cannot_serve() {
        let links = [Link::fake(1, &["10.0.0.9/24"])];

        // Whether the address is the API's, the duties that the node has given up, and whether it is the next hop.
        for (is_api, pods, api, expected) in
            [(false, true, false, false), (false, false, true, true), (true, false, true, false)]
        {
            let services = [ServiceAddress { is_api, ..ServiceAddress::new([10, 0, 0, 240].into()) }];
            let mut node = Candidate::fit("a", vec![[10, 0, 0, 1].into()], Contact::Stable);
            node.has_given_up = crate::announce::Duties { pods, api };

            assert_eq!(!next_hops(&services, &links, &[node]).is_empty(), expected, "{is_api} {pods} {api}");
        }
    }

    #[test]
    fn node_without_a_recorded_ipv6_address_responds_for_its_next_hop() {
        let links = [Link::fake(1, &["10.0.0.9/24", "fd00::9/64"])];
        let services = [ServiceAddress::new("fd00::240".parse().unwrap())];
        let node = Candidate::fit("a", vec![[10, 0, 0, 1].into()], Contact::Stable);

        let hop = next_hops(&services, &links, &[node]).into_values().next();
        assert_eq!(hop, Some(own_next_hops(&services, &links, "a")[0].address));
    }
}
