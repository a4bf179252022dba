//! What clients ask, and what becomes of it: from a Service and its slices to one [`Verdict`] per [`Frontend`]. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::choose::{Candidate, Choice, Policy, Topology, choose};
use super::objects::{Protocol, Service, ServicePort, Slice};

/// Endpoints of one port that are looked at: marks leave 16 bits for their number.
pub const ENDPOINTS_LIMIT: usize = 1 << 16;

/// Where a node's proxy takes what was sent to the addresses of Gateways, whatever their ports. One port for all, so that no
/// Gateway leads to another process of the node, or takes a port from one.
pub const GATEWAY_PORT: u16 = 7445;

/// An address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// RFC 791.
    V4,
    /// RFC 8200.
    V6,
}

impl Family {
    /// Both.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// That of an address.
    pub fn of(address: &IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The address that stands for "any of this node's": 0.0.0.0 or ::.
    pub fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => IpAddr::from([0; 4]),
            Self::V6 => IpAddr::from([0; 16]),
        }
    }
}

/// What a client asks: an address (unspecified for a port on every node's addresses), a protocol, a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    /// Where.
    pub address: IpAddr,
    /// How.
    pub protocol: Protocol,
    /// Which port.
    pub port: u16,
    /// Only as clients of this node ask it: its own pods and processes.
    pub inside: bool,
}

impl Frontend {
    /// As everybody asks it.
    pub fn new(address: IpAddr, protocol: Protocol, port: u16) -> Self {
        Self { address, protocol, port, inside: false }
    }

    /// Whether it is a port on the nodes' own addresses.
    pub fn is_node_port(&self) -> bool {
        self.address.is_unspecified()
    }
}

/// What becomes of new connections to a front.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// They go to one of these; never empty, at most [`ENDPOINTS_LIMIT`].
    Serve {
        /// Where to.
        endpoints: Vec<SocketAddr>,
        /// How long a client sticks to one of them, in seconds.
        affinity_seconds: Option<u32>,
        /// Whether endpoints see this node's overlay address instead of the client's.
        masquerade: bool,
        /// The only clients that may, where not all do.
        clients: Vec<IpNet>,
    },
    /// The client is told that nobody serves: TCP reset, ICMP port unreachable.
    Refuse,
    /// The client hears nothing.
    Drop,
}

/// One of a Service's addresses and ports, and how clients there are treated.
struct Door {
    address: IpAddr,
    port: u16,
    policy: Policy,
    /// It is for clients from outside of the cluster.
    outside: bool,
    /// A load balancer's, which lets only some clients pass.
    balanced: bool,
}

/// All fronts of a Service.
pub fn verdicts(service: &Service, slices: &[&Slice], around: &Topology) -> BTreeMap<Frontend, Verdict> {
    let mut all = BTreeMap::new();
    let families = service.cluster_ips.iter().map(Family::of);
    for (port, family) in service.ports.iter().flat_map(|port| families.clone().map(move |family| (port, family))) {
        let candidates = candidates(slices, port, family);
        for door in doors(service, port, family) {
            let frontend = Frontend::new(door.address, port.protocol, door.port);
            // Whoever is within asks as if there were no balancer before it.
            if door.outside && door.policy == Policy::Local {
                let inner = Door { policy: Policy::Cluster, outside: false, balanced: false, ..door };
                let verdict = verdict(service, &candidates, &inner, around);
                if matches!(verdict, Verdict::Serve { .. }) {
                    all.insert(Frontend { inside: true, ..frontend }, verdict);
                }
            }
            all.insert(frontend, verdict(service, &candidates, &door, around));
        }
    }
    all
}

/// All fronts of a Gateway's Service; `node`: this node's overlay addresses. The proxy sees the client's own address.
#[must_use]
pub fn to_proxy(service: &Service, node: &[IpAddr]) -> BTreeMap<Frontend, Verdict> {
    let mut all = BTreeMap::new();
    let ports = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    for (port, own) in ports.flat_map(|port| node.iter().map(move |own| (port, own))) {
        for door in doors(service, port, Family::of(own)) {
            let endpoints = vec![SocketAddr::new(*own, GATEWAY_PORT)];
            let clients = if door.balanced { service.balancer_clients.clone() } else { Vec::new() };
            let verdict = Verdict::Serve { endpoints, affinity_seconds: None, masquerade: false, clients };
            all.insert(Frontend::new(door.address, port.protocol, door.port), verdict);
        }
    }
    all
}

fn doors(service: &Service, port: &ServicePort, family: Family) -> Vec<Door> {
    let policy = |local: bool| if local { Policy::Local } else { Policy::Cluster };
    let (internal, external) = (policy(service.internal_local), policy(service.external_local));
    let door = |address: IpAddr, outside: bool, balanced: bool| {
        let policy = if outside { external } else { internal };
        Door { address, port: port.port, policy, outside, balanced }
    };
    let own = service.cluster_ips.iter().map(|ip| door(*ip, false, false));
    let given = service.external_ips.iter().map(|ip| door(*ip, true, false));
    let balancers = service.balancer_ips.iter().map(|ip| door(*ip, true, true));
    let nodes = (port.node_port != 0).then(|| Door { port: port.node_port, ..door(family.unspecified(), true, false) });
    let all = own.chain(given).chain(balancers).chain(nodes);
    all.filter(|door| Family::of(&door.address) == family).collect()
}

fn candidates<'a>(slices: &[&'a Slice], port: &ServicePort, family: Family) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    for slice in slices {
        let fits = |one: &&super::objects::SlicePort| {
            one.name.as_deref().unwrap_or_default() == port.name && one.protocol.unwrap_or_default() == port.protocol
        };
        let Some(number) = slice.ports.iter().find(fits).and_then(|one| one.port) else { continue };
        let fitting = slice.endpoints.iter().filter(|one| Family::of(&one.address) == family);
        candidates.extend(fitting.map(|one| (SocketAddr::new(one.address, number), one)));
    }
    candidates.truncate(ENDPOINTS_LIMIT);
    candidates
}

fn verdict(service: &Service, candidates: &[Candidate<'_>], door: &Door, around: &Topology) -> Verdict {
    match choose(candidates, door.policy, around) {
        Choice::Endpoints(endpoints) => Verdict::Serve {
            endpoints,
            affinity_seconds: service.affinity_seconds,
            masquerade: door.outside && door.policy == Policy::Cluster,
            clients: if door.balanced { service.balancer_clients.clone() } else { Vec::new() },
        },
        Choice::Nowhere => Verdict::Refuse,
        Choice::NotHere => Verdict::Drop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::objects::{Endpoint, SlicePort};

    fn service() -> Service {
        Service {
            cluster_ips: vec!["10.43.0.5".parse().unwrap(), "fd00::5".parse().unwrap()],
            ports: vec![
                ServicePort { name: "web".into(), port: 80, node_port: 30080, ..ServicePort::default() },
                ServicePort { name: "dns".into(), protocol: Protocol::Udp, port: 53, ..ServicePort::default() },
            ],
            ..Service::default()
        }
    }

    fn slice(address: &str, node: &str) -> Slice {
        let port = |name: &str, protocol, port| SlicePort {
            name: Some(name.into()),
            protocol: Some(protocol),
            port: Some(port),
        };
        Slice {
            service: "web".into(),
            ports: vec![port("web", Protocol::Tcp, 8080), port("dns", Protocol::Udp, 5353)],
            endpoints: vec![Endpoint {
                address: address.parse().unwrap(),
                ready: true,
                serving: true,
                terminating: false,
                node: Some(node.into()),
                zones: Vec::new(),
                nodes: Vec::new(),
            }],
        }
    }

    /// Fronts as `address/protocol/port -> what`.
    fn check(service: &Service, slices: &[Slice], expect: &[&str]) {
        let around = Topology { node: "here".into(), ..Topology::default() };
        let slices: Vec<_> = slices.iter().collect();
        let told = verdicts(service, &slices, &around).into_iter().map(|(frontend, verdict)| {
            let what = match verdict {
                Verdict::Serve { endpoints, masquerade, .. } => format!("{endpoints:?} {masquerade}"),
                other => format!("{other:?}"),
            };
            let inside = if frontend.inside { " inside" } else { "" };
            format!("{}/{}/{}{inside} {what}", frontend.address, frontend.protocol.number(), frontend.port)
        });
        assert_eq!(told.collect::<Vec<_>>(), expect);
    }

    #[test]
    fn every_family_and_port_has_its_endpoints() {
        check(
            &service(),
            &[slice("10.42.0.7", "here"), slice("fd01::7", "n2")],
            &[
                "0.0.0.0/6/30080 [10.42.0.7:8080] true",
                "10.43.0.5/6/80 [10.42.0.7:8080] false",
                "10.43.0.5/17/53 [10.42.0.7:5353] false",
                "::/6/30080 [[fd01::7]:8080] true",
                "fd00::5/6/80 [[fd01::7]:8080] false",
                "fd00::5/17/53 [[fd01::7]:5353] false",
            ],
        );
    }

    #[test]
    fn a_gateways_addresses_lead_to_the_proxy_of_this_node() {
        let json = r#"{"metadata":{"labels":{"mesh.dev/gateway":""}},"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}},
            "spec":{"clusterIP":"10.43.0.5","ports":[{"port":22},{"port":53,"protocol":"UDP"}]}}"#;
        let service = Service::read(json.as_bytes()).unwrap().filter(|service| service.is_gateway).unwrap();
        let node: [IpAddr; 2] = ["10.42.0.1".parse().unwrap(), "fd01::1".parse().unwrap()];
        let endpoints = vec![SocketAddr::new(node[0], GATEWAY_PORT)];
        let proxy = Verdict::Serve { endpoints, affinity_seconds: None, masquerade: false, clients: Vec::new() };
        let front = |ip: &str| (Frontend::new(ip.parse().unwrap(), Protocol::Tcp, 22), proxy.clone());
        assert_eq!(to_proxy(&service, &node), BTreeMap::from([front("10.43.0.5"), front("192.0.2.1")]));
    }

    #[test]
    fn no_endpoints_are_told_and_none_here_is_silent() {
        let single = Service { cluster_ips: vec!["10.43.0.5".parse().unwrap()], ..service() };
        check(&single, &[], &["0.0.0.0/6/30080 Refuse", "10.43.0.5/6/80 Refuse", "10.43.0.5/17/53 Refuse"]);
        let local = Service { external_local: true, ..single.clone() };
        let elsewhere = [
            "0.0.0.0/6/30080 Drop",
            "0.0.0.0/6/30080 inside [10.42.0.7:8080] false",
            "10.43.0.5/6/80 [10.42.0.7:8080] false",
            "10.43.0.5/17/53 [10.42.0.7:5353] false",
        ];
        check(&local, &[slice("10.42.0.7", "n2")], &elsewhere);
        let balanced = Service { balancer_ips: vec!["192.0.2.1".parse().unwrap()], ..single };
        check(
            &balanced,
            &[slice("10.42.0.7", "n2")],
            &[
                "0.0.0.0/6/30080 [10.42.0.7:8080] true",
                "10.43.0.5/6/80 [10.42.0.7:8080] false",
                "10.43.0.5/17/53 [10.42.0.7:5353] false",
                "192.0.2.1/6/80 [10.42.0.7:8080] true",
                "192.0.2.1/17/53 [10.42.0.7:5353] true",
            ],
        );
    }
}
