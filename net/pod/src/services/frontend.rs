//! Computes one [`Verdict`] per [`Frontend`] from a Service and its EndpointSlices. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::choose::{Candidate, Choice, Policy, Topology, choose};
use super::objects::{Protocol, Service, ServicePort, Slice, SlicePort};

/// Maximum endpoints per port. The packet mark has 16 bits for the index.
pub const ENDPOINTS_LIMIT: usize = 1 << 16;

/// The port on which a node's ingress proxy receives traffic for all Gateway addresses and ports. With a single port, a
/// Gateway can neither reach another process on the node nor take its port.
pub const GATEWAY_PORT: u16 = 7445;

/// An address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl Family {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the family of an address.
    pub fn of(address: &IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Returns `0.0.0.0` or `::`, which stands for any of this node's addresses.
    pub fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => IpAddr::from([0; 4]),
            Self::V6 => IpAddr::from([0; 16]),
        }
    }
}

/// An address, protocol and port that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Frontend {
    /// The address. It is unspecified for a NodePort.
    pub address: IpAddr,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port.
    pub port: u16,
    /// Whether the frontend applies only to this node's own pods and processes.
    pub inside: bool,
}

impl Frontend {
    /// Creates a frontend that applies to all clients.
    pub fn new(address: IpAddr, protocol: Protocol, port: u16) -> Self {
        Self { address, protocol, port, inside: false }
    }

    /// Returns whether this is a port on the nodes' own addresses.
    pub fn is_node_port(&self) -> bool {
        self.address.is_unspecified()
    }
}

/// What happens to new connections to a frontend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Forward them to an endpoint.
    Serve {
        /// The endpoints, sorted. Never empty, and at most [`ENDPOINTS_LIMIT`]. Repeating one raises its share.
        endpoints: Vec<SocketAddr>,
        /// The session affinity timeout in seconds.
        affinity_seconds: Option<u32>,
        /// Whether endpoints see this node's overlay address instead of the client's.
        masquerade: bool,
    },
    /// Reject them with a TCP reset or ICMP port unreachable.
    Refuse,
    /// Drop them silently.
    Drop,
}

/// One address and port of a Service, with its traffic policy.
pub(super) struct ExposedPort {
    pub(super) address: IpAddr,
    pub(super) port: u16,
    policy: Policy,
    /// Whether it is for clients outside the cluster.
    pub(super) outside: bool,
}

/// Returns all frontends of a Service.
pub fn verdicts(service: &Service, slices: &[&Slice], topology: &Topology) -> BTreeMap<Frontend, Verdict> {
    let mut frontends = BTreeMap::new();
    let families = service.cluster_ips.iter().map(Family::of);
    for (port, family) in service.ports.iter().flat_map(|port| families.clone().map(move |family| (port, family))) {
        let candidates = candidates(slices, port, family);
        for exposed in exposed_ports(service, port, family) {
            let frontend = Frontend::new(exposed.address, port.protocol, exposed.port);

            // Clients inside the cluster bypass the load balancer and use the `Cluster` policy.
            if exposed.outside && exposed.policy == Policy::Local {
                let inner = ExposedPort { policy: Policy::Cluster, outside: false, ..exposed };
                let verdict = verdict(service, &candidates, &inner, topology);
                if matches!(verdict, Verdict::Serve { .. }) {
                    frontends.insert(Frontend { inside: true, ..frontend }, verdict);
                }
            }

            frontends.insert(frontend, verdict(service, &candidates, &exposed, topology));
        }
    }
    frontends
}

/// Returns all frontends of a Gateway's Service, which lead to the local ingress proxy with the client address
/// preserved. `node` holds this node's overlay addresses.
#[must_use]
pub fn to_proxy(service: &Service, node: &[IpAddr]) -> BTreeMap<Frontend, Verdict> {
    let mut frontends = BTreeMap::new();
    let ports = service.ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    for (port, overlay_address) in ports.flat_map(|port| node.iter().map(move |address| (port, address))) {
        for exposed in exposed_ports(service, port, Family::of(overlay_address)) {
            let endpoints = vec![SocketAddr::new(*overlay_address, GATEWAY_PORT)];
            let verdict = Verdict::Serve { endpoints, affinity_seconds: None, masquerade: false };
            frontends.insert(Frontend::new(exposed.address, port.protocol, exposed.port), verdict);
        }
    }
    frontends
}

/// Returns the endpoints that keep their open flows through a frontend. Traffic policies, hints and termination affect
/// only new flows.
pub(super) fn serving_endpoints(
    service: &Service,
    slices: &[&Slice],
    frontend: &Frontend,
    topology: &Topology,
) -> BTreeSet<SocketAddr> {
    let number = |port: &ServicePort| if frontend.is_node_port() { port.node_port } else { port.port };
    let port = service.ports.iter().find(|port| port.protocol == frontend.protocol && number(port) == frontend.port);
    let Some(port) = port else { return BTreeSet::new() };

    let mut serving = candidates(slices, port, Family::of(&frontend.address));
    serving.retain(|(_, endpoint)| endpoint.ready || (endpoint.serving && endpoint.terminating));

    // As for new flows, unreachable endpoints are the last resort.
    if serving.iter().any(|(_, endpoint)| topology.reaches(endpoint)) {
        serving.retain(|(_, endpoint)| topology.reaches(endpoint));
    }
    serving.into_iter().map(|(address, _)| address).collect()
}

/// Lists a Service port at each of its addresses in one IP family, and as a NodePort if it has one.
pub(super) fn exposed_ports(service: &Service, port: &ServicePort, family: Family) -> Vec<ExposedPort> {
    let policy = |local: bool| if local { Policy::Local } else { Policy::Cluster };
    let internal = policy(service.internal_local);
    let external = policy(service.external_local);
    let exposed = |address: IpAddr, outside: bool| {
        let policy = if outside { external } else { internal };
        ExposedPort { address, port: port.port, policy, outside }
    };

    let cluster_ips = service.cluster_ips.iter().map(|ip| exposed(*ip, false));
    let external_ips = service.external_ips.iter().map(|ip| exposed(*ip, true));
    let balancers = service.balancer_ips.iter().map(|ip| exposed(*ip, true));
    let nodes =
        (port.node_port != 0).then(|| ExposedPort { port: port.node_port, ..exposed(family.unspecified(), true) });

    let all = cluster_ips.chain(external_ips).chain(balancers).chain(nodes);
    all.filter(|exposed| Family::of(&exposed.address) == family).collect()
}

/// Returns the endpoints of a Service port in one IP family, each with the port number from its slice.
pub(super) fn candidates<'a>(slices: &[&'a Slice], port: &ServicePort, family: Family) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    for slice in slices {
        let fits = |candidate: &&SlicePort| {
            candidate.name.as_deref().unwrap_or_default() == port.name
                && candidate.protocol.unwrap_or_default() == port.protocol
        };
        let Some(number) = slice.ports.iter().find(fits).and_then(|target| target.port) else { continue };

        let of_family = slice.endpoints.iter().filter(|endpoint| Family::of(&endpoint.address) == family);
        candidates.extend(of_family.map(|endpoint| (SocketAddr::new(endpoint.address, number), endpoint)));
    }

    candidates.truncate(ENDPOINTS_LIMIT);
    candidates
}

/// Selects the endpoints for one address and port, and decides what happens to its connections.
fn verdict(service: &Service, candidates: &[Candidate<'_>], exposed: &ExposedPort, topology: &Topology) -> Verdict {
    match choose(candidates, exposed.policy, topology) {
        Choice::Endpoints(endpoints) => Verdict::Serve {
            endpoints,
            affinity_seconds: service.affinity_seconds,
            masquerade: exposed.outside && exposed.policy == Policy::Cluster,
        },
        Choice::NoEndpoints => Verdict::Refuse,
        Choice::NoLocalEndpoints => Verdict::Drop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::objects::Endpoint;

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

    /// `expect` lists frontends as `address/protocol/port verdict`.
    fn check(service: &Service, slices: &[Slice], expect: &[&str]) {
        let topology = Topology { node: "here".into(), ..Topology::default() };
        let slices: Vec<_> = slices.iter().collect();
        let rendered = verdicts(service, &slices, &topology).into_iter().map(|(frontend, verdict)| {
            let what = match verdict {
                Verdict::Serve { endpoints, masquerade, .. } => format!("{endpoints:?} {masquerade}"),
                other => format!("{other:?}"),
            };
            let inside = if frontend.inside { " inside" } else { "" };
            format!("{}/{}/{}{inside} {what}", frontend.address, frontend.protocol.number(), frontend.port)
        });
        assert_eq!(rendered.collect::<Vec<_>>(), expect);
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
    fn gateway_addresses_lead_to_local_proxy() {
        let json = r#"{"metadata":{"labels":{"mesh.dev/gateway":""}},"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}},
            "spec":{"clusterIP":"10.43.0.5","ports":[{"port":22},{"port":53,"protocol":"UDP"}]}}"#;
        let service = Service::read(json.as_bytes()).unwrap().filter(|service| service.is_gateway).unwrap();
        let node: [IpAddr; 2] = ["10.42.0.1".parse().unwrap(), "fd01::1".parse().unwrap()];
        let endpoints = vec![SocketAddr::new(node[0], GATEWAY_PORT)];
        let proxy = Verdict::Serve { endpoints, affinity_seconds: None, masquerade: false };
        let front = |ip: &str| (Frontend::new(ip.parse().unwrap(), Protocol::Tcp, 22), proxy.clone());
        assert_eq!(to_proxy(&service, &node), BTreeMap::from([front("10.43.0.5"), front("192.0.2.1")]));
    }

    #[test]
    fn rejects_without_endpoints_and_drops_without_local_ones() {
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
