//! Selects a Service's endpoints by readiness, traffic policy, topology and node reachability. Does no I/O.
//!
//! Upstream's rules apply: ready endpoints first, then serving and terminating ones, and hints only if every ready
//! endpoint has them. See <https://kubernetes.io/docs/concepts/services-networking/service/#traffic-policies>.
//!
//! Mesh adds one rule: endpoints on impaired nodes come late, and those on nodes that are unreachable from here come
//! last. They are still used if there are no others (fail open), because the detectors may be wrong.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::objects::Endpoint;

/// This node's location and its view of the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// This node's name.
    pub node: String,
    /// This node's zone, or empty if it has none.
    pub zone: String,
    /// Names of the nodes that cannot be reached from here.
    pub dead: BTreeSet<String>,
    /// Names of the nodes that respond, but are ejected or have a bad path from here.
    pub impaired: BTreeSet<String>,
    /// The own addresses of the nodes that are reachable only through a relay, which carries just the pod network.
    pub cut_off: BTreeSet<IpAddr>,
    /// Names of the nodes to use only if no other has a ready endpoint. Empty for Services, which balance evenly.
    pub distant: BTreeSet<String>,
}

impl Topology {
    pub(super) fn reaches(&self, endpoint: &Endpoint) -> bool {
        let is_on_live_node = endpoint.node.as_ref().is_none_or(|node| !self.dead.contains(node));
        is_on_live_node && !self.cut_off.contains(&endpoint.address)
    }
}

/// A traffic policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Use endpoints on all nodes.
    Cluster,
    /// Use only endpoints on this node.
    Local,
}

/// Where new connections go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// To one of these endpoints. Never empty.
    Endpoints(Vec<SocketAddr>),
    /// There are no endpoints. The connection is rejected.
    NoEndpoints,
    /// The policy is `Local` and this node has no endpoint. Packets are dropped as upstream does, so that load
    /// balancers fail over.
    NoLocalEndpoints,
}

/// An endpoint's address for a Service port, with its EndpointSlice entry.
pub type Candidate<'a> = (SocketAddr, &'a Endpoint);

/// Selects among the endpoints of one Service port and IP family.
pub fn choose(candidates: &[Candidate<'_>], policy: Policy, topology: &Topology) -> Choice {
    let ready = |endpoint: &Endpoint| endpoint.ready;
    let terminating = |endpoint: &Endpoint| endpoint.serving && endpoint.terminating;
    let live = |endpoint: &Endpoint| topology.reaches(endpoint);
    let good = |endpoint: &Endpoint| {
        live(endpoint) && endpoint.node.as_ref().is_none_or(|node| !topology.impaired.contains(node))
    };
    let near = |endpoint: &Endpoint| endpoint.node.as_ref().is_none_or(|node| !topology.distant.contains(node));
    let here = |endpoint: &Endpoint| endpoint.node.as_ref() == Some(&topology.node);

    // The tiers are in order of preference. The first one with any endpoint is used.
    let tiers: &[&dyn Fn() -> Vec<SocketAddr>] = match policy {
        Policy::Local => &[&|| pick(candidates, |endpoint| here(endpoint) && ready(endpoint)), &|| {
            pick(candidates, |endpoint| here(endpoint) && terminating(endpoint))
        }],
        Policy::Cluster => &[
            &|| hinted(candidates, |endpoint| ready(endpoint) && good(endpoint), topology),
            &|| pick(candidates, |endpoint| ready(endpoint) && good(endpoint) && near(endpoint)),
            &|| pick(candidates, |endpoint| ready(endpoint) && good(endpoint)),
            &|| pick(candidates, |endpoint| terminating(endpoint) && good(endpoint)),
            &|| pick(candidates, |endpoint| ready(endpoint) && live(endpoint)),
            &|| pick(candidates, |endpoint| terminating(endpoint) && live(endpoint)),
            &|| pick(candidates, ready),
            &|| pick(candidates, terminating),
        ],
    };

    if let Some(best) = tiers.iter().map(|tier| tier()).find(|tier| !tier.is_empty()) {
        return Choice::Endpoints(best);
    }

    let exists_elsewhere =
        policy == Policy::Local && candidates.iter().any(|(_, endpoint)| ready(endpoint) || terminating(endpoint));
    if exists_elsewhere { Choice::NoLocalEndpoints } else { Choice::NoEndpoints }
}

/// Returns the addresses of the endpoints that fit, sorted and without duplicates.
fn pick(candidates: &[Candidate<'_>], fits: impl Fn(&Endpoint) -> bool) -> Vec<SocketAddr> {
    let fitting: BTreeSet<_> = candidates.iter().filter(|(_, endpoint)| fits(endpoint)).map(|(to, _)| *to).collect();
    fitting.into_iter().collect()
}

/// Returns an endpoint's node hints or zone hints.
type Hints = fn(&Endpoint) -> &Vec<String>;

/// Returns the endpoints hinted for this node, or else for this zone. Hints apply only if every eligible endpoint has
/// them.
fn hinted(candidates: &[Candidate<'_>], fits: impl Fn(&Endpoint) -> bool, topology: &Topology) -> Vec<SocketAddr> {
    let scopes: [(Hints, &String); 2] =
        [(|endpoint| &endpoint.nodes, &topology.node), (|endpoint| &endpoint.zones, &topology.zone)];
    for (hints, own_name) in scopes {
        let mut eligible = candidates.iter().filter(|(_, endpoint)| fits(endpoint));
        if !eligible.all(|(_, endpoint)| !hints(endpoint).is_empty()) {
            continue;
        }

        let hinted_here = pick(candidates, |endpoint| fits(endpoint) && hints(endpoint).contains(own_name));
        if !hinted_here.is_empty() {
            return hinted_here;
        }
    }
    Vec::new()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a `ready`, `terminating` or `gone` endpoint on `node` with a hint for `zone`.
    fn endpoint(state: &str, node: &str, zone: &str) -> Endpoint {
        Endpoint {
            address: "10.42.0.1".parse().unwrap(),
            ready: state == "ready",
            serving: state != "gone",
            terminating: state != "ready",
            node: Some(node.into()),
            zones: if zone.is_empty() { Vec::new() } else { vec![zone.into()] },
            nodes: Vec::new(),
        }
    }

    #[test]
    fn own_address_of_a_relayed_node_is_a_last_resort() {
        let pod = endpoint("ready", "relayed", "");
        let host = Endpoint { address: "192.0.2.1".parse().unwrap(), ..pod.clone() };
        let topology = Topology { cut_off: [host.address].into(), ..Topology::default() };
        let [pod, host] = [&pod, &host].map(|endpoint| (SocketAddr::new(endpoint.address, 80), endpoint));

        assert_eq!(choose(&[pod, host], Policy::Cluster, &topology), Choice::Endpoints(vec![pod.0]));
        assert_eq!(choose(&[host], Policy::Cluster, &topology), Choice::Endpoints(vec![host.0]));
    }

    /// Endpoints are `(state, node, zone)`; their ports are 1, 2, 3...
    fn check(policy: Policy, dead: &[&str], endpoints: &[(&str, &str, &str)], expect: &[u16]) {
        let topology = Topology {
            node: "here".into(),
            zone: "a".into(),
            impaired: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            distant: ["far".to_owned()].into(),
            dead: dead.iter().map(|&name| name.to_owned()).collect(),
        };
        let made: Vec<_> = endpoints.iter().map(|(state, node, zone)| endpoint(state, node, zone)).collect();
        let candidates: Vec<_> =
            made.iter().zip(1..).map(|(one, port)| (SocketAddr::new(one.address, port), one)).collect();
        let ports = match choose(&candidates, policy, &topology) {
            Choice::Endpoints(some) => some.iter().map(SocketAddr::port).collect(),
            Choice::NoEndpoints => vec![],
            Choice::NoLocalEndpoints => vec![u16::MAX],
        };
        assert_eq!(ports, expect, "{policy:?} {dead:?} {endpoints:?}");
    }

    #[test]
    fn terminating_endpoints_are_used_only_without_ready_ones() {
        check(Policy::Cluster, &[], &[("ready", "n1", ""), ("ending", "n1", ""), ("ready", "n2", "")], &[1, 3]);
        check(Policy::Cluster, &[], &[("ending", "n1", ""), ("gone", "n2", "")], &[1]);
        check(Policy::Cluster, &[], &[("gone", "n2", "")], &[]);
        check(Policy::Cluster, &[], &[], &[]);
    }

    #[test]
    fn endpoints_on_dead_nodes_are_last_resort() {
        check(Policy::Cluster, &["n1"], &[("ready", "n1", ""), ("ready", "n2", "")], &[2]);
        check(Policy::Cluster, &["n1"], &[("ready", "n1", ""), ("ending", "n2", "")], &[2]);
        check(Policy::Cluster, &["n1", "n2"], &[("ready", "n1", ""), ("ready", "n2", "")], &[1, 2]);
        check(Policy::Cluster, &["n1"], &[("ending", "n1", "")], &[1]);
    }

    #[test]
    fn distant_endpoints_are_used_only_without_nearby_ones() {
        check(Policy::Cluster, &[], &[("ready", "far", ""), ("ready", "n2", "")], &[2]);
        check(Policy::Cluster, &["n2"], &[("ready", "far", ""), ("ready", "n2", "")], &[1]);
    }

    #[test]
    fn local_policy_never_leaves_the_node() {
        check(Policy::Local, &[], &[("ready", "here", ""), ("ready", "n2", "")], &[1]);
        check(Policy::Local, &[], &[("ending", "here", ""), ("ready", "n2", "")], &[1]);
        check(Policy::Local, &[], &[("ready", "n2", "")], &[u16::MAX]);
        check(Policy::Local, &[], &[("gone", "n2", "")], &[]);
    }

    #[test]
    fn hints_apply_only_if_all_ready_endpoints_have_them() {
        check(Policy::Cluster, &[], &[("ready", "n1", "a"), ("ready", "n2", "b")], &[1]);
        check(Policy::Cluster, &[], &[("ready", "n1", "a"), ("ready", "n2", "")], &[1, 2]);
        check(Policy::Cluster, &[], &[("ready", "n1", "b"), ("ready", "n2", "b")], &[1, 2]);
        check(Policy::Cluster, &["n1"], &[("ready", "n1", "a"), ("ready", "n2", "b")], &[2]);
    }

    #[test]
    fn impaired_node_serves_only_in_place_of_a_dead_one() {
        let topology =
            Topology { dead: ["dead".into()].into(), impaired: ["lossy".into()].into(), ..Topology::default() };
        let address = |port| SocketAddr::from(([10, 42, 0, 1], port));
        let endpoints = ["dead", "lossy", "fit"].map(|node| endpoint("ready", node, ""));

        for count in 1..=endpoints.len() {
            let candidates: Vec<Candidate<'_>> = (1..).map(address).zip(&endpoints[..count]).collect();
            assert_eq!(choose(&candidates, Policy::Cluster, &topology), Choice::Endpoints(vec![address(count as u16)]));
        }
    }
}
