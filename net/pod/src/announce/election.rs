//! Chooses the node that announces an address, by rendezvous hashing: of the fittest live nodes, the one with the
//! highest hash of node name and address wins. All nodes agree without communicating, and a node failure moves only that
//! node's addresses. Does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use net_cluster::key::sha256;

use super::Link;
use super::claim::{Claim, Priority};

/// A Service's load balancer address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceAddress {
    /// The IP address.
    pub address: IpAddr,
    /// Names of the nodes that can serve the address, or `None` if all can.
    pub nodes: Option<BTreeSet<String>>,
    /// The nodes with endpoints, including endpoints that are not ready.
    pub endpoint_nodes: BTreeSet<String>,
    /// Whether this node reaches a ready endpoint.
    pub is_served: bool,
    /// Whether it is the API's stable address, whose holder serves the clients itself.
    pub is_api: bool,
}

impl ServiceAddress {
    /// Creates an address without endpoints that any node may announce.
    pub fn new(address: IpAddr) -> Self {
        Self { address, nodes: None, endpoint_nodes: BTreeSet::new(), is_served: false, is_api: false }
    }

    pub(super) fn is_eligible(&self, node: &str) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }

    /// Returns the address with its link, and the other nodes on that link. Returns `None` if it is on no link.
    pub(super) fn locate<'a>(&self, links: &'a [Link], others: &'a [Candidate]) -> Option<Location<'a>> {
        let link = links.iter().find(|link| link.is_on_link(self.address))?;
        let neighbours = others.iter().filter(|other| link.contains_any(&other.addresses)).collect();

        Some(Location { assignment: Assignment { link: link.index, address: self.address }, link, neighbours })
    }
}

pub(super) struct Location<'a> {
    pub(super) assignment: Assignment,
    pub(super) link: &'a Link,
    pub(super) neighbours: Vec<&'a Candidate>,
}

/// This node's contact with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The node responds.
    Stable,
    /// The node responds again, but its endpoints are still withdrawn.
    Recovering,
    /// The node has stopped responding.
    Suspected,
    /// The node has not responded for a long time.
    Dead,
}

/// The duties that concern an address. Compared as the duties that a node has lost, less is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duties {
    /// Forwarding packets to pods.
    pub pods: bool,
    /// Serving the API. A node that fails at this also misses changes to the endpoints of any other address.
    pub api: bool,
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node's name.
    pub name: String,
    /// The node's addresses, which show which links it is on.
    pub addresses: Vec<IpAddr>,
    /// Whether the node responds.
    pub contact: Contact,
    /// The duties from which it is ejected. `None` for a member of release 0.4.0, which knows no fitness.
    pub ejected_from: Option<Duties>,
    /// The duties at which it has failed for so long that its open connections are of no use.
    pub has_given_up: Duties,
}

#[cfg(test)]
impl Candidate {
    pub(super) fn fit(name: &str, addresses: Vec<IpAddr>, contact: Contact) -> Self {
        let none = Duties::default();
        Self { name: name.into(), addresses, contact, ejected_from: Some(none), has_given_up: none }
    }
}

/// An address to announce and the link to announce it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Assignment {
    /// Index of the link.
    pub link: u32,
    /// The address to announce.
    pub address: IpAddr,
}

/// Returns the addresses that the node named `own_name` claims.
pub fn assignments(
    service_addresses: &[ServiceAddress],
    links: &[Link],
    own_name: &str,
    ejected_from: Duties,
    others: &[Candidate],
) -> BTreeMap<Assignment, Claim> {
    let claimed = service_addresses.iter().filter_map(|service| {
        let location = service.locate(links, others)?;
        Some((location.assignment, claim(service, own_name, ejected_from, &location.neighbours)?))
    });
    claimed.collect()
}

/// Returns this node's claim to an address, or `None` if it is not eligible or a neighbour has precedence.
fn claim(service: &ServiceAddress, own_name: &str, ejected_from: Duties, neighbours: &[&Candidate]) -> Option<Claim> {
    let own_rank = rank(own_name, service.address);
    if !service.is_eligible(own_name) || is_outranked(service, own_rank, ejected_from, neighbours) {
        return None;
    }

    if neighbours.iter().all(|other| other.contact == Contact::Stable) {
        return Some(Claim::Agreed);
    }

    // Endpoints on a node that may soon be back still count. Otherwise a node with the only endpoint would take the
    // address for a few seconds after every short drop.
    let mut returning =
        neighbours.iter().filter(|other| matches!(other.contact, Contact::Suspected | Contact::Recovering));
    let is_served = service.is_served || returning.any(|other| service.endpoint_nodes.contains(&other.name));

    let lost = neighbours.iter().filter(|other| matches!(other.contact, Contact::Suspected | Contact::Dead)).count();
    let has_majority = 2 * lost < neighbours.len() + 1;

    // Neither of two neighbours has a majority, so the rank must show which one is sick.
    let [first, second, third, fourth, ..] = own_rank;
    let rank = if ejected_from == Duties::default() { [first, second, third, fourth] } else { [0, 0, first, second] };
    Some(Claim::Contested(Priority { is_served, has_majority, rank }))
}

/// Returns whether a neighbour in contact is fitter than this node, or as fit and of a higher rank.
fn is_outranked(service: &ServiceAddress, own_rank: Rank, ejected_from: Duties, neighbours: &[&Candidate]) -> bool {
    // A lossy node keeps losing its peers for a moment, which is no reason to take their addresses.
    let is_in_contact = |other: &Candidate| match other.contact {
        Contact::Stable => true,
        Contact::Recovering => other.ejected_from.is_some_and(|theirs| theirs < ejected_from),
        Contact::Suspected | Contact::Dead => false,
    };

    let rivals = neighbours.iter().filter(|other| is_in_contact(other) && service.is_eligible(&other.name));
    let rivals: Vec<(&Candidate, Rank)> = rivals.map(|rival| (*rival, rank(&rival.name, service.address))).collect();
    let top_rank = rivals.iter().map(|(_, rank)| *rank).fold(own_rank, Rank::max);

    rivals.iter().any(|(rival, rank)| match rival.ejected_from {
        Some(theirs) => (Reverse(theirs), *rank) > (Reverse(ejected_from), own_rank),
        // It goes by rank alone, and would not take over from an ejected node.
        None => *rank == top_rank,
    })
}

type Rank = [u8; 32];

/// Returns a node's rank for an address. The highest wins.
/// Must never change, because nodes of different versions have to agree.
pub(super) fn rank(node: &str, address: IpAddr) -> Rank {
    sha256(&[node.as_bytes(), b" ", address.to_string().as_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [(&str, &str); 4] = [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3"), ("far", "10.9.0.1")];

    /// Returns the announcing nodes for each address, given the live nodes. Each node decides independently.
    fn holders(alive: &[&str], service_addresses: &[ServiceAddress]) -> BTreeMap<String, Vec<String>> {
        let links = |ip: &str| [Link::fake(1, &[&format!("{ip}/24")]), Link::fake(2, &["fd00::1/64"])];
        let mut holders: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (own, ip) in NODES.into_iter().filter(|(name, _)| alive.contains(name)) {
            let others = NODES.into_iter().filter(|(name, _)| *name != own);
            let contact = |name| if alive.contains(&name) { Contact::Stable } else { Contact::Suspected };
            let others: Vec<Candidate> =
                others.map(|(name, ip)| Candidate::fit(name, vec![ip.parse().unwrap()], contact(name))).collect();
            for assignment in assignments(service_addresses, &links(ip), own, Duties::default(), &others).keys() {
                holders.entry(assignment.address.to_string()).or_default().push(own.to_owned());
            }
        }
        holders
    }

    fn service_addresses(hosts: std::ops::Range<u8>, nodes: Option<&[&str]>) -> Vec<ServiceAddress> {
        let nodes = nodes.map(|nodes| nodes.iter().map(|&name| name.to_owned()).collect::<BTreeSet<_>>());
        hosts
            .map(|host| ServiceAddress { nodes: nodes.clone(), ..ServiceAddress::new([10, 0, 0, host].into()) })
            .collect()
    }

    #[test]
    fn one_node_announces_and_failure_moves_only_its_addresses() {
        let all = service_addresses(100..200, None);
        let before = holders(&["a", "b", "c", "far"], &all);
        assert_eq!(before.len(), 100);
        assert!(before.values().all(|nodes| nodes.len() == 1 && nodes[0] != "far"), "{before:?}");
        let of = |name: &str| before.values().filter(|nodes| nodes[0] == name).count();
        assert!(["a", "b", "c"].into_iter().all(|name| (20..50).contains(&of(name))), "{before:?}");
        let after = holders(&["a", "c"], &all);
        for (address, nodes) in &before {
            assert!(nodes[0] == "b" || after[address] == *nodes, "{address}");
        }
        assert_eq!(after.len(), 100);
        assert_eq!(holders(&["c"], &all).len(), 100, "a survivor claims every address");
    }

    #[test]
    fn only_nodes_with_endpoints_announce_local_services() {
        let some = holders(&["a", "b", "c"], &service_addresses(100..110, Some(&["b"])));
        assert!(some.len() == 10 && some.values().all(|nodes| *nodes == ["b"]), "{some:?}");
        assert!(holders(&["a", "b", "c"], &service_addresses(100..110, Some(&[]))).is_empty());
        assert!(holders(&["a"], &service_addresses(1..2, None)).is_empty(), "a node's own address is not announced");
    }

    #[test]
    fn endpoint_counts_for_a_claim_until_its_node_is_dead() {
        let service =
            ServiceAddress { endpoint_nodes: ["b".into()].into(), ..ServiceAddress::new([10, 0, 0, 9].into()) };

        for (contact, expected) in [(Contact::Suspected, true), (Contact::Recovering, true), (Contact::Dead, false)] {
            let other = Candidate::fit("b", Vec::new(), contact);
            let claim = claim(&service, "a", Duties::default(), &[&other]);
            assert!(matches!(claim, Some(Claim::Contested(priority)) if priority.is_served == expected), "{contact:?}");
        }
    }

    #[test]
    fn fit_node_wins_the_contest_with_its_only_neighbour() {
        for service in service_addresses(100..200, None) {
            let priority = |name, ejected_from| {
                let lost = Candidate::fit("other", Vec::new(), Contact::Suspected);
                let Some(Claim::Contested(priority)) = claim(&service, name, ejected_from, &[&lost]) else { panic!() };
                priority
            };
            let ejected = Duties { pods: true, api: true };

            assert!(priority("a", Duties::default()) > priority("b", ejected), "{}", service.address);
            assert_ne!(priority("a", ejected), priority("b", ejected), "{}", service.address);
        }
    }

    #[test]
    fn one_of_the_fittest_nodes_holds_each_address() {
        let states = [(false, false), (false, true), (true, false)].map(|(pods, api)| Some(Duties { pods, api }));
        let states = [states[0], states[1], states[2], None];
        let names = ["a", "b", "c"];

        for combination in 0..states.len().pow(3) {
            let fitness = [1, 4, 16].map(|digit| states[combination / digit % states.len()]);

            for service in service_addresses(100..120, None) {
                let claims = |own: &usize| {
                    // A member of 0.4.0 takes everyone for fit.
                    let candidate = |other: usize| Candidate {
                        ejected_from: fitness[*own].map_or(Some(Duties::default()), |_| fitness[other]),
                        ..Candidate::fit(names[other], Vec::new(), Contact::Stable)
                    };
                    let others: Vec<Candidate> = (0..3).filter(|other| other != own).map(candidate).collect();
                    claim(&service, names[*own], fitness[*own].unwrap_or_default(), &Vec::from_iter(&others)).is_some()
                };

                let holders: Vec<usize> = (0..3).filter(claims).collect();
                assert_eq!(holders.len(), 1, "{fitness:?} {service:?}");
                assert!(fitness.iter().flatten().all(|other| fitness[holders[0]] <= Some(*other)), "{fitness:?}");
            }
        }
    }

    #[test]
    fn ranking_is_stable_across_versions() {
        let first = |name: &str| rank(name, IpAddr::from([10, 0, 0, 240]))[..4].to_vec();
        assert_eq!([first("node-1"), first("node-2")], [[0x24, 0x1e, 0x3c, 0x4f], [0x49, 0x70, 0xcf, 0xe2]]);
    }
}
