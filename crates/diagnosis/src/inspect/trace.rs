//! Computes the paths that a connection can take and where each one ends. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub use admin_protocol::trace::ConnectionTrace;
pub(super) use admin_protocol::trace::{PodEndpoint, Step, TracePath};
use membership_core::{Member, NodeId};
use net_pod::pod::overlay_address;
use net_pod::services::frontend::{Verdict, to_proxy, verdicts};
use net_pod::services::{self, Forwards, Frontend, ObjectKey, Service, Slice, Topology};
use network_policy::{
    ClusterPolicy, ConnectionPeer, Direction, Pod, Policy, PolicyVerdict, Protocol, evaluate_connection,
};

/// The cluster state that a trace is computed from.
#[derive(Debug, Default)]
pub(super) struct TraceInputs {
    pub(super) pods: BTreeMap<ObjectKey, Pod>,
    /// Pods without their own addresses: host-network or terminated pods.
    pub(super) on_node: BTreeSet<ObjectKey>,
    pub(super) namespaces: BTreeMap<String, Vec<(String, String)>>,
    pub(super) policies: BTreeMap<ObjectKey, Policy>,
    /// Cluster-wide policies, by kind and name.
    pub(super) cluster: BTreeMap<String, ClusterPolicy>,
    pub(super) services: BTreeMap<ObjectKey, Service>,
    pub(super) slices: BTreeMap<ObjectKey, Slice>,
    /// The TCP and UDP ports of Gateways.
    pub(super) forwards: Vec<Forwards>,
    /// The pseudo-pods for the nodes' API and ingress ports.
    pub(super) listeners: BTreeMap<ObjectKey, Pod>,
    /// The cluster's DNS domain.
    pub(super) domain: String,
    pub(super) members: Vec<Arc<Member>>,
    /// The node that runs the trace. `paths` says which peers it reaches.
    pub(super) local_node: NodeId,
    pub(super) paths: BTreeMap<NodeId, bool>,
}

/// Why a connection cannot be traced.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TraceError {
    /// The source is not a pod with its own addresses.
    #[error(transparent)]
    Source(#[from] MissingPod),
    /// The target is neither a Service nor a pod with its own addresses.
    #[error("there is no Service {0}, and {1}")]
    Target(ObjectKey, MissingPod),
    /// The target was given without a port.
    #[error("{0:?} has no port: use NAME:PORT or ADDRESS:PORT")]
    NoPort(String),
    /// A port was given by name, but the target is not a Service.
    #[error("{0:?} is not a port number")]
    InvalidPort(String),
    /// The Service has no port with this name or number.
    #[error("Service {0} has no port {1}")]
    UnknownPort(ObjectKey, String),
    /// The target shares no IP family with the source.
    #[error("{0} has no address, or none of a family that the pod has")]
    NoAddress(String),
}

/// Why a pod cannot be an end of a traced connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MissingPod {
    #[error("pod {0} has terminated or uses the host network, where network policies do not apply")]
    WithoutAddresses(ObjectKey),
    #[error("there is no pod {0}: specify it as NAMESPACE/NAME, as `kubectl get pods -A` lists it")]
    NotFound(ObjectKey),
}

/// Traces a connection from a pod to `NAME:PORT` or `ADDRESS:PORT`.
pub(super) fn trace(inputs: &TraceInputs, from: &str, to: &str, protocol: &str) -> Result<ConnectionTrace, TraceError> {
    let from = parse_key(from, "default");
    let source = NamedPod { key: &from, pod: inputs.pod(&from)? };

    let (host, port) = to.rsplit_once(':').ok_or_else(|| TraceError::NoPort(to.to_owned()))?;
    let protocol = protocol.to_uppercase();
    let target = TargetPort { protocol: Protocol::read(&protocol), port };

    let mut paths = Vec::new();
    for destinations in resolve(inputs, source, host, &target)? {
        match destinations {
            Destinations::At { steps, endpoints } => {
                for endpoint in endpoints {
                    paths.push(trace_path(inputs, source, endpoint, target.protocol, steps.clone()));
                }
            }
            Destinations::Unreachable(step) => {
                paths.push(TracePath { destination: to.to_owned(), reached: false, steps: vec![step], endpoint: None });
            }
        }
    }

    let reached = !paths.is_empty() && paths.iter().all(|path| path.reached);
    Ok(ConnectionTrace {
        from: from.to_string(),
        to: format!("{to} over {protocol}"),
        reached,
        paths,
        applications: Vec::new(),
    })
}

#[derive(Clone, Copy)]
struct NamedPod<'a> {
    key: &'a ObjectKey,
    pod: &'a Pod,
}

struct TargetPort<'a> {
    protocol: Protocol,
    port: &'a str,
}

impl TargetPort<'_> {
    fn number(&self) -> Result<u16, TraceError> {
        self.port.parse().map_err(|_| TraceError::InvalidPort(self.port.to_owned()))
    }

    fn transport(&self) -> services::Protocol {
        match self.protocol {
            Protocol::Tcp => services::Protocol::Tcp,
            Protocol::Udp => services::Protocol::Udp,
            Protocol::Sctp => services::Protocol::Sctp,
        }
    }
}

/// The possible destinations of a connection.
enum Destinations {
    At { steps: Vec<Step>, endpoints: Vec<SocketAddr> },
    Unreachable(Step),
}

pub(super) fn parse_key(text: &str, namespace: &str) -> ObjectKey {
    let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
    ObjectKey::new(namespace, name)
}

impl TraceInputs {
    /// Returns the object that `host` names for a pod in `namespace`. It may be a Service's DNS name.
    pub(super) fn key_of(&self, host: &str, namespace: &str) -> ObjectKey {
        let literal = parse_key(host, namespace);
        if host.contains('/') {
            return literal;
        }

        let labels: Vec<&str> = host.trim_end_matches('.').splitn(4, '.').collect();
        match labels[..] {
            [name, namespace, "svc"] => ObjectKey::new(namespace, name),
            [name, namespace, "svc", domain] if domain == self.domain => ObjectKey::new(namespace, name),
            // A pod's name can contain dots too.
            [name, namespace] if !self.pods.contains_key(&literal) => ObjectKey::new(namespace, name),
            _ => literal,
        }
    }

    fn pod(&self, key: &ObjectKey) -> Result<&Pod, MissingPod> {
        match self.pods.get(key) {
            Some(pod) => Ok(pod),
            None if self.on_node.contains(key) => Err(MissingPod::WithoutAddresses(key.clone())),
            None => Err(MissingPod::NotFound(key.clone())),
        }
    }

    fn node_of(&self, pod: &Pod) -> Option<&Member> {
        self.node_at(*pod.addresses.first()?)
    }

    fn node_at(&self, address: IpAddr) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| member.pod_ranges.iter().any(|range| range.contains(&address)))
            .map(Arc::as_ref)
    }

    fn listener_at(&self, address: SocketAddr) -> Option<NamedPod<'_>> {
        let (key, pod) = self.listeners.iter().find(|(_, pod)| {
            pod.addresses.contains(&address.ip()) && pod.ports.iter().any(|port| port.number == address.port())
        })?;
        Some(NamedPod { key, pod })
    }

    fn pod_at(&self, address: IpAddr) -> Option<NamedPod<'_>> {
        let (key, pod) = self.pods.iter().find(|(_, pod)| pod.addresses.contains(&address))?;
        Some(NamedPod { key, pod })
    }

    fn namespace_labels(&self, key: &ObjectKey) -> &[(String, String)] {
        self.namespaces.get(&key.namespace).map(Vec::as_slice).unwrap_or_default()
    }

    fn peer<'a>(&'a self, address: IpAddr, peer: Option<NamedPod<'a>>) -> ConnectionPeer<'a> {
        let pod = peer.map(|NamedPod { key, pod }| (key.namespace.as_str(), self.namespace_labels(key), pod));
        ConnectionPeer { address, pod }
    }

    /// Evaluates the policies that apply to `subject`.
    fn evaluate(
        &self,
        subject: NamedPod<'_>,
        direction: Direction,
        peer: ConnectionPeer<'_>,
        port: (Protocol, u16),
    ) -> PolicyVerdict {
        let policies = self.policies.iter().filter(|(key, _)| key.namespace == subject.key.namespace);
        let policies = policies.map(|(key, policy)| (key.name.as_str(), policy));

        let labels = self.namespace_labels(subject.key);
        evaluate_connection(&self.cluster, policies, (labels, subject.pod), direction, peer, port)
    }
}

/// Returns those of `addresses` that are in an IP family that the pod has.
fn within_reach(pod: &Pod, owner: &str, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, TraceError> {
    let shares_family = |ip: &IpAddr| pod.addresses.iter().any(|pod_ip| pod_ip.is_ipv4() == ip.is_ipv4());
    let reachable: Vec<IpAddr> = addresses.iter().copied().filter(shares_family).collect();

    if reachable.is_empty() {
        return Err(TraceError::NoAddress(owner.to_owned()));
    }
    Ok(reachable)
}

/// Resolves the target to the destinations of each of its addresses. As in DNS, a Service takes precedence over a pod
/// of the same name.
fn resolve(
    inputs: &TraceInputs,
    source: NamedPod<'_>,
    host: &str,
    target: &TargetPort<'_>,
) -> Result<Vec<Destinations>, TraceError> {
    let node = inputs.node_of(source.pod);

    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        let frontend = Frontend::new(address, target.transport(), target.number()?);
        let destinations = match inputs.services.iter().find(|(_, service)| receives(service, frontend)) {
            Some((key, service)) => through_service(inputs, key, service, frontend, node),
            None => Destinations::At { steps: Vec::new(), endpoints: vec![SocketAddr::new(address, frontend.port)] },
        };
        return Ok(vec![destinations]);
    }

    let key = inputs.key_of(host, &source.key.namespace);
    if let Some(service) = inputs.services.get(&key) {
        let port = service.ports.iter().find(|port| port.name == target.port || port.port.to_string() == target.port);
        let port = port.ok_or_else(|| TraceError::UnknownPort(key.clone(), target.port.to_owned()))?;

        let addresses = within_reach(source.pod, &format!("Service {key}"), &service.cluster_ips)?;
        let frontends = addresses.into_iter().map(|address| Frontend::new(address, target.transport(), port.port));
        return Ok(frontends.map(|frontend| through_service(inputs, &key, service, frontend, node)).collect());
    }

    let pod = inputs.pod(&key).map_err(|missing| TraceError::Target(key.clone(), missing))?;
    let addresses = within_reach(source.pod, &format!("pod {key}"), &pod.addresses)?;
    let port = target.number()?;
    let endpoints = addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect();
    Ok(vec![Destinations::At { steps: Vec::new(), endpoints }])
}

/// Returns whether a connection to this address and port goes to the Service.
fn receives(service: &Service, frontend: Frontend) -> bool {
    // An outside address can be shared with other Services and with a node, so the port decides.
    let has_port = service.ports.iter().any(|port| port.port == frontend.port && port.protocol == frontend.protocol);
    let is_outside = [&service.balancer_ips, &service.external_ips].iter().any(|ips| ips.contains(&frontend.address));

    service.cluster_ips.contains(&frontend.address) || (is_outside && has_port)
}

/// Returns the endpoints to which the `source` node sends a connection to a Service's `frontend`, or the step that
/// rejects it.
fn through_service(
    inputs: &TraceInputs,
    key: &ObjectKey,
    service: &Service,
    frontend: Frontend,
    source: Option<&Member>,
) -> Destinations {
    let at = format!("Service {key}");
    let pass = |why: &str, endpoints| Destinations::At { steps: vec![Step::new(&at, true, why)], endpoints };
    let fail = |why: &str| Destinations::Unreachable(Step::new(&at, false, why));

    // The pseudo-pod of the cluster's DNS has a Service's address.
    if inputs.pod_at(frontend.address).is_some() {
        return pass("every node serves it locally", vec![SocketAddr::new(frontend.address, frontend.port)]);
    }

    let slices_of = |key: &ObjectKey| -> Vec<&Slice> {
        let in_namespace = inputs.slices.iter().filter(|(slice_key, _)| slice_key.namespace == key.namespace);
        in_namespace.map(|(_, slice)| slice).filter(|slice| slice.service == key.name).collect()
    };
    let topology =
        source.map(|node| Topology { node: node.name.clone(), zone: node.zone.clone(), ..Topology::default() });
    let topology = topology.unwrap_or_default();

    let verdict = if service.is_gateway {
        let proxies: Vec<IpAddr> = source.into_iter().flat_map(overlay_addresses).collect();
        let forwards = inputs.forwards.iter().find(|forwards| forwards.service == *key);
        let forwarded =
            forwards.and_then(|forwards| forwards.verdicts(service, slices_of, &proxies, &topology).remove(&frontend));

        if forwarded.is_none()
            && let Some(Verdict::Serve { endpoints, .. }) = to_proxy(service, &proxies).remove(&frontend)
        {
            return pass("it belongs to a Gateway: the proxy on the pod's own node serves it", endpoints);
        }
        forwarded
    } else {
        // An outside address can have a frontend of its own for clients in the cluster.
        let mut verdicts = verdicts(service, &slices_of(key), &topology);
        verdicts.remove(&Frontend { inside: true, ..frontend }).or_else(|| verdicts.remove(&frontend))
    };

    match verdict {
        Some(Verdict::Serve { mut endpoints, .. }) => {
            // A route's weights repeat its endpoints.
            endpoints.dedup();
            pass(&format!("{} port {} has endpoints: {}", frontend.address, frontend.port, endpoints.len()), endpoints)
        }
        Some(Verdict::Refuse) => fail("no endpoint is ready: refused"),
        Some(Verdict::Drop) => fail("its traffic policy is Local and no endpoint is on this node: dropped"),
        None => fail(&format!("it has no port {} over this protocol: refused", frontend.port)),
    }
}

fn overlay_addresses(node: &Member) -> impl Iterator<Item = IpAddr> {
    node.pod_ranges.iter().copied().filter_map(overlay_address)
}

/// Traces one path: the source's egress policies, the tunnel, and the destination's ingress policies.
fn trace_path(
    inputs: &TraceInputs,
    source: NamedPod<'_>,
    endpoint: SocketAddr,
    protocol: Protocol,
    mut steps: Vec<Step>,
) -> TracePath {
    let server = inputs.pod_at(endpoint.ip());
    let port = (protocol, endpoint.port());
    let is_hairpin = server.is_some_and(|server| server.key == source.key);

    if !is_hairpin {
        let peer = inputs.peer(endpoint.ip(), server.or_else(|| inputs.listener_at(endpoint)));
        let verdict = inputs.evaluate(source, Direction::Egress, peer, port);
        steps.push(policy_step(&format!("egress of {}", source.key), verdict));
    }

    // No ingress policy applies to what the node serves itself.
    if !is_hairpin
        && let Some(server) = server
        && inputs.node_of(server.pod).is_some()
    {
        steps.extend(tunnel(inputs, source.pod, server.pod));

        let source_ip = source.pod.addresses.iter().copied().find(|ip| ip.is_ipv4() == endpoint.is_ipv4());
        let peer = inputs.peer(source_ip.unwrap_or(endpoint.ip()), Some(source));
        let verdict = inputs.evaluate(server, Direction::Ingress, peer, port);
        steps.push(policy_step(&format!("ingress of {}", server.key), verdict));
    }

    // The path ends at the step that drops the packet.
    let dropped_at = steps.iter().position(|step| !step.passes);
    if let Some(index) = dropped_at {
        steps.truncate(index + 1);
    }

    let destination = match server {
        Some(server) => format!("{endpoint} ({})", server.key),
        None => endpoint.to_string(),
    };
    let endpoint = server.and_then(|server| {
        Some(PodEndpoint { pod: server.key.to_string(), node: inputs.node_of(server.pod)?.id, address: endpoint })
    });
    TracePath { destination, reached: dropped_at.is_none(), steps, endpoint }
}

fn policy_step(at: &str, verdict: PolicyVerdict) -> Step {
    match verdict {
        PolicyVerdict::Open => Step::new(at, true, "no policy applies"),
        PolicyVerdict::Passes(by) => Step::new(at, true, format!("allowed by {}", by.join(", "))),
        PolicyVerdict::Denied(by) => Step::new(at, false, format!("dropped: denied by {by}")),
        PolicyVerdict::Dropped(by) => {
            Step::new(at, false, format!("dropped: isolated by {}, and no network policy allows it", by.join(", ")))
        }
    }
}

/// Returns the tunnel step between two pods' nodes, as far as this node knows its state. Returns `None` if they share a
/// node, or if the node of either is unknown.
fn tunnel(inputs: &TraceInputs, from: &Pod, to: &Pod) -> Option<Step> {
    let here = inputs.node_of(from)?;
    let there = inputs.node_of(to)?;
    if here.id == there.id {
        return None;
    }

    let is_up = if here.id == inputs.local_node {
        inputs.paths.get(&there.id)
    } else if there.id == inputs.local_node {
        inputs.paths.get(&here.id)
    } else {
        None
    };

    let at = format!("tunnel {} to {}", here.name, there.name);
    Some(match is_up {
        Some(true) => Step::new(&at, true, "up"),
        Some(false) => Step::new(&at, false, "down: no packet received for 2 s"),
        None => Step::new(&at, true, format!("assumed up: only {} and {} know its state", here.name, there.name)),
    })
}

#[cfg(test)]
mod tests;
