//! Computes the paths that a connection can take and where each one ends. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use membership::{Member, NodeId};
use net_pod::pod::overlay_address;
use net_pod::services::frontend::{Verdict, to_proxy, verdicts};
use net_pod::services::{self, Frontend, ObjectKey, Service, Slice, Topology};
use network_policy::{
    ClusterPolicy, ConnectionPeer, Direction, Pod, Policy, PolicyVerdict, Protocol, evaluate_connection,
};
use serde::{Deserialize, Serialize};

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
    /// The pseudo-pods for the nodes' API and ingress ports.
    pub(super) listeners: BTreeMap<ObjectKey, Pod>,
    pub(super) members: Vec<Arc<Member>>,
    /// The node that runs the trace. `paths` says which peers it reaches.
    pub(super) own: NodeId,
    pub(super) paths: BTreeMap<NodeId, bool>,
}

/// The result of tracing a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConnectionTrace {
    /// The source pod.
    pub from: String,
    /// The destination and protocol.
    pub to: String,
    /// Whether every path reaches its destination.
    pub reached: bool,
    /// The possible paths, one per endpoint of a Service.
    #[serde(rename = "ways")]
    pub paths: Vec<TracePath>,
}

/// One path of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TracePath {
    /// The destination after Service address translation.
    #[serde(rename = "end")]
    pub destination: String,
    /// Whether the connection reaches the destination.
    pub reached: bool,
    /// The steps on the path. The last one may drop the packet.
    pub steps: Vec<Step>,
}

/// One step on a packet's path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// Name of the step.
    pub at: String,
    /// Whether the packet passes.
    pub passes: bool,
    /// The reason.
    pub why: String,
}

impl Step {
    fn new(at: &str, passes: bool, why: impl Into<String>) -> Self {
        Self { at: at.to_owned(), passes, why: why.into() }
    }
}

/// Traces a connection. The error says which object or port does not exist.
pub(super) fn trace(inputs: &TraceInputs, from: &str, to: &str, protocol: &str) -> Result<ConnectionTrace, String> {
    let from = named(from, "default");
    let pod = inputs.pods.get(&from).ok_or_else(|| missing(inputs, &from))?;
    let (what, port) =
        to.rsplit_once(':').ok_or_else(|| format!("{to:?} has no port: use NAME:PORT or ADDRESS:PORT"))?;
    let target = TargetPort { protocol: Protocol::read(&protocol.to_uppercase()), port };
    let source = inputs.node_of(pod);
    let ends = ends(inputs, (&from, pod), what, &target, source)?;
    let paths = |ends| match ends {
        Destinations::At { first, ends } => ends
            .into_iter()
            .map(|end| trace_path(inputs, (&from, pod), end, &target, first.clone()))
            .collect::<Vec<_>>(),
        Destinations::Unreachable(step) => {
            vec![TracePath { destination: to.to_owned(), reached: false, steps: vec![step] }]
        }
    };
    let paths: Vec<TracePath> = ends.into_iter().flat_map(paths).collect();
    let reached = !paths.is_empty() && paths.iter().all(|path| path.reached);
    Ok(ConnectionTrace { from: from.to_string(), to: format!("{to} over {}", protocol.to_uppercase()), reached, paths })
}

struct TargetPort<'a> {
    protocol: Protocol,
    port: &'a str,
}

impl TargetPort<'_> {
    fn number(&self) -> Result<u16, String> {
        self.port.parse().map_err(|_| format!("{:?} is not a port number", self.port))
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
    At { first: Vec<Step>, ends: Vec<SocketAddr> },
    Unreachable(Step),
}

fn named(text: &str, namespace: &str) -> ObjectKey {
    let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
    ObjectKey::new(namespace, name)
}

fn missing(inputs: &TraceInputs, key: &ObjectKey) -> String {
    match inputs.on_node.contains(key) {
        true => format!("pod {key} has terminated or uses the host network, where network policies do not apply"),
        false => format!("there is no pod {key}: specify it as NAMESPACE/NAME"),
    }
}

impl TraceInputs {
    fn node_of(&self, pod: &Pod) -> Option<&Member> {
        self.node_at(*pod.addresses.first()?)
    }

    fn node_at(&self, address: IpAddr) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| member.pod_ranges.iter().any(|range| range.contains(&address)))
            .map(Arc::as_ref)
    }

    fn listener_at(&self, address: SocketAddr) -> Option<(&ObjectKey, &Pod)> {
        self.listeners.iter().find(|(_, pod)| {
            pod.addresses.contains(&address.ip()) && pod.ports.iter().any(|port| port.number == address.port())
        })
    }

    fn pod_at(&self, address: IpAddr) -> Option<(&ObjectKey, &Pod)> {
        self.pods.iter().find(|(_, pod)| pod.addresses.contains(&address))
    }
}

/// Returns those of `addresses` that are in an IP family that the pod has.
fn within_reach(pod: &Pod, owner: &str, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, String> {
    let shares = |ip: &&IpAddr| pod.addresses.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
    let found: Vec<IpAddr> = addresses.iter().filter(shares).copied().collect();
    if found.is_empty() {
        Err(format!("{owner} has no address, or none of a family that the pod has"))
    } else {
        Ok(found)
    }
}

/// Resolves the target to the destinations of each of its addresses. As in DNS, a Service takes precedence over a pod
/// of the same name.
fn ends(
    inputs: &TraceInputs,
    (from, source_pod): (&ObjectKey, &Pod),
    what: &str,
    target: &TargetPort<'_>,
    source: Option<&Member>,
) -> Result<Vec<Destinations>, String> {
    if let Ok(address) = what.trim_matches(['[', ']']).parse::<IpAddr>() {
        let front = Frontend::new(address, target.transport(), target.number()?);
        let found = inputs.services.iter().find(|(_, service)| service.cluster_ips.contains(&address));
        return Ok(vec![match found {
            Some((key, service)) => through_service(inputs, key, service, front, source),
            None => Destinations::At { first: Vec::new(), ends: vec![SocketAddr::new(address, target.number()?)] },
        }]);
    }
    let key = named(what, &from.namespace);
    if let Some(service) = inputs.services.get(&key) {
        let port = service.ports.iter().find(|port| port.name == target.port || port.port.to_string() == target.port);
        let number = port.map(|port| port.port).ok_or_else(|| format!("Service {key} has no port {}", target.port))?;
        let front = |address| Frontend::new(address, target.transport(), number);
        let addresses = within_reach(source_pod, &format!("Service {key}"), &service.cluster_ips)?;
        return Ok(addresses.into_iter().map(|ip| through_service(inputs, &key, service, front(ip), source)).collect());
    }
    let pod =
        inputs.pods.get(&key).ok_or_else(|| format!("there is no Service {key}, and {}", missing(inputs, &key)))?;
    let (addresses, port) = (within_reach(source_pod, &format!("pod {key}"), &pod.addresses)?, target.number()?);
    let ends = addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect();
    Ok(vec![Destinations::At { first: Vec::new(), ends }])
}

fn through_service(
    inputs: &TraceInputs,
    key: &ObjectKey,
    service: &Service,
    front: Frontend,
    source: Option<&Member>,
) -> Destinations {
    let slices =
        inputs.slices.iter().filter(|(slice, one)| slice.namespace == key.namespace && one.service == key.name);
    let slices: Vec<&Slice> = slices.map(|(_, slice)| slice).collect();
    let topology =
        source.map(|node| Topology { node: node.name.clone(), zone: node.zone.clone(), ..Topology::default() });
    let at = format!("Service {key}");
    if inputs.pod_at(front.address).is_some() {
        let first = vec![Step::new(&at, true, "every node serves it locally")];
        return Destinations::At { first, ends: vec![SocketAddr::new(front.address, front.port)] };
    }
    let mut fronts = match service.is_gateway {
        true => to_proxy(service, &source.into_iter().flat_map(overlay_addresses).collect::<Vec<_>>()),
        false => verdicts(service, &slices, &topology.unwrap_or_default()),
    };
    match fronts.remove(&front) {
        Some(Verdict::Serve { endpoints, .. }) if service.is_gateway => {
            let why = "it belongs to a Gateway: the proxy on the pod's own node serves it";
            Destinations::At { first: vec![Step::new(&at, true, why)], ends: endpoints }
        }
        Some(Verdict::Serve { endpoints, .. }) => {
            let why = format!("{} port {} has endpoints: {}", front.address, front.port, endpoints.len());
            Destinations::At { first: vec![Step::new(&at, true, why)], ends: endpoints }
        }
        Some(Verdict::Refuse) => Destinations::Unreachable(Step::new(&at, false, "no endpoint is ready: refused")),
        Some(Verdict::Drop) => Destinations::Unreachable(Step::new(
            &at,
            false,
            "its traffic policy is Local and no endpoint is on this node: dropped",
        )),
        None => Destinations::Unreachable(Step::new(
            &at,
            false,
            format!("it has no port {} over this protocol: refused", front.port),
        )),
    }
}

fn overlay_addresses(node: &Member) -> impl Iterator<Item = IpAddr> {
    node.pod_ranges.iter().copied().filter_map(overlay_address)
}

/// Traces one path: the source's egress policies, the tunnel, and the destination's ingress policies.
fn trace_path(
    inputs: &TraceInputs,
    (from, pod): (&ObjectKey, &Pod),
    end: SocketAddr,
    target: &TargetPort<'_>,
    mut steps: Vec<Step>,
) -> TracePath {
    let other = inputs.pod_at(end.ip());
    let label = other.map_or_else(|| end.to_string(), |(key, _)| format!("{end} ({key})"));
    let port = (target.protocol, end.port());
    let itself = other.is_some_and(|(key, _)| key == from);
    let side = |subject: (&ObjectKey, &Pod), direction, (address, peer): (IpAddr, Option<(&ObjectKey, &Pod)>)| {
        let labels = |key: &ObjectKey| inputs.namespaces.get(&key.namespace).map(Vec::as_slice).unwrap_or_default();
        let peer = peer.map(|(key, pod)| (key.namespace.as_str(), labels(key), pod));
        let policies = inputs.policies.iter().filter(|(key, _)| key.namespace == subject.0.namespace);
        let policies = policies.map(|(key, policy)| (key.name.as_str(), policy));
        let subject = (labels(subject.0), subject.1);
        evaluate_connection(&inputs.cluster, policies, subject, direction, ConnectionPeer { address, pod: peer }, port)
    };
    if !itself {
        let server = other.or_else(|| inputs.listener_at(end));
        steps.push(policy_step(&format!("egress of {from}"), side((from, pod), Direction::Egress, (end.ip(), server))));
    }
    // No ingress policy applies to what the node serves itself.
    if let Some((key, server)) = other.filter(|(_, server)| !itself && inputs.node_of(server).is_some()) {
        steps.extend(tunnel(inputs, pod, server));
        let source = pod.addresses.iter().find(|one| one.is_ipv4() == end.is_ipv4()).copied();
        let source = source.unwrap_or(end.ip());
        steps.push(policy_step(
            &format!("ingress of {key}"),
            side((key, server), Direction::Ingress, (source, Some((from, pod)))),
        ));
    }
    // The path ends at the step that drops the packet.
    let dropped = steps.iter().position(|step| !step.passes);
    steps.truncate(dropped.map_or(steps.len(), |at| at + 1));
    TracePath { destination: label, reached: dropped.is_none(), steps }
}

fn policy_step(at: &str, verdict: PolicyVerdict) -> Step {
    match verdict {
        PolicyVerdict::Open => Step::new(at, true, "no policy applies"),
        PolicyVerdict::Passes(by) => Step::new(at, true, format!("allowed by {}", by.join(", "))),
        PolicyVerdict::Denied(by) => Step::new(at, false, format!("dropped: denied by {by}")),
        PolicyVerdict::Dropped(by) => {
            Step::new(at, false, format!("dropped: isolated by {}, none of which allows it", by.join(", ")))
        }
    }
}

/// Returns the tunnel step between two nodes, as far as this node knows its state.
fn tunnel(inputs: &TraceInputs, from: &Pod, to: &Pod) -> Option<Step> {
    let (here, there) = (inputs.node_of(from)?, inputs.node_of(to)?);
    if here.id == there.id {
        return None;
    }
    let at = format!("tunnel {} to {}", here.name, there.name);
    let far = [here.id, there.id].into_iter().find(|id| *id != inputs.own);
    let is_ours = here.id == inputs.own || there.id == inputs.own;
    let path = far.filter(|_| is_ours).and_then(|far| inputs.paths.get(&far));
    Some(match path {
        Some(true) => Step::new(&at, true, "up"),
        Some(false) => Step::new(&at, false, "down: no packet received for 2 s"),
        None => Step::new(&at, true, format!("assumed up: only {} and {} know its state", here.name, there.name)),
    })
}

#[cfg(test)]
mod tests;
