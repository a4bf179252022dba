//! Which way a connection takes, and where it ends. Pure. Main function: [`follow`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use membership::{Member, NodeId};
use net_pod::pod::overlay_address;
use net_pod::services::frontend::{Verdict, to_proxy, verdicts};
use net_pod::services::{self, Frontend, ObjectKey, Service, Slice, Topology};
use network_policy::{ClusterPolicy, Direction, End, Judgement, Pod, Policy, Protocol, judge_all};
use serde::{Deserialize, Serialize};

/// What is known of the cluster.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) pods: BTreeMap<ObjectKey, Pod>,
    /// Pods without addresses of their own: on their node's network, or ended.
    pub(super) on_node: BTreeSet<ObjectKey>,
    pub(super) namespaces: BTreeMap<String, Vec<(String, String)>>,
    pub(super) policies: BTreeMap<ObjectKey, Policy>,
    /// Those of administrators, by kind and name.
    pub(super) cluster: BTreeMap<String, ClusterPolicy>,
    pub(super) services: BTreeMap<ObjectKey, Service>,
    pub(super) slices: BTreeMap<ObjectKey, Slice>,
    pub(super) members: Vec<Arc<Member>>,
    /// The node that asks, and which others it reaches.
    pub(super) own: NodeId,
    pub(super) paths: BTreeMap<NodeId, bool>,
}

/// What becomes of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Inspected {
    /// Who opens it.
    pub from: String,
    /// What is asked, and over which protocol.
    pub to: String,
    /// Whether all ways lead to somebody.
    pub reached: bool,
    /// The ways it may take: one for each endpoint of a Service.
    pub ways: Vec<Way>,
}

/// One way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Way {
    /// Where it leads, after a Service's address was translated.
    pub end: String,
    /// Whether it gets there.
    pub reached: bool,
    /// What it passes; the last one may drop it.
    pub steps: Vec<Step>,
}

/// Something that a packet passes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// What.
    pub at: String,
    /// Whether it gets through.
    pub passes: bool,
    /// Why.
    pub why: String,
}

impl Step {
    fn new(at: &str, passes: bool, why: impl Into<String>) -> Self {
        Self { at: at.to_owned(), passes, why: why.into() }
    }
}

/// Follows a connection. An error says what is not there.
pub(super) fn follow(facts: &Facts, from: &str, to: &str, protocol: &str) -> Result<Inspected, String> {
    let from = named(from, "default");
    let pod = facts.pods.get(&from).ok_or_else(|| missing(facts, &from))?;
    let (what, port) =
        to.rsplit_once(':').ok_or_else(|| format!("{to:?} has no port: give NAME:PORT or ADDRESS:PORT"))?;
    let asked = Asked { protocol: Protocol::read(&protocol.to_uppercase()), port };
    let source = facts.node_of(pod);
    let ends = ends(facts, (&from, pod), what, &asked, source)?;
    let ways = |ends| match ends {
        Ends::At { first, ends } => {
            ends.into_iter().map(|end| way(facts, (&from, pod), end, &asked, first.clone())).collect::<Vec<_>>()
        }
        Ends::Nowhere(step) => vec![Way { end: to.to_owned(), reached: false, steps: vec![step] }],
    };
    let ways: Vec<Way> = ends.into_iter().flat_map(ways).collect();
    let reached = !ways.is_empty() && ways.iter().all(|way| way.reached);
    Ok(Inspected { from: from.to_string(), to: format!("{to} over {}", protocol.to_uppercase()), reached, ways })
}

struct Asked<'a> {
    protocol: Protocol,
    port: &'a str,
}

impl Asked<'_> {
    fn number(&self) -> Result<u16, String> {
        self.port.parse().map_err(|_| format!("{:?} is no port number", self.port))
    }

    fn transport(&self) -> services::Protocol {
        match self.protocol {
            Protocol::Tcp => services::Protocol::Tcp,
            Protocol::Udp => services::Protocol::Udp,
            Protocol::Sctp => services::Protocol::Sctp,
        }
    }
}

/// Where a connection may lead.
enum Ends {
    At { first: Vec<Step>, ends: Vec<SocketAddr> },
    Nowhere(Step),
}

fn named(text: &str, namespace: &str) -> ObjectKey {
    let (namespace, name) = text.split_once('/').unwrap_or((namespace, text));
    ObjectKey::new(namespace, name)
}

fn missing(facts: &Facts, key: &ObjectKey) -> String {
    match facts.on_node.contains(key) {
        true => format!("pod {key} has ended, or is on its node's own network, where no policies hold"),
        false => format!("there is no pod {key}: give it as NAMESPACE/NAME"),
    }
}

impl Facts {
    fn node_of(&self, pod: &Pod) -> Option<&Member> {
        self.node_at(*pod.addresses.first()?)
    }

    fn node_at(&self, address: IpAddr) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| member.pod_ranges.iter().any(|range| range.contains(&address)))
            .map(Arc::as_ref)
    }

    fn pod_at(&self, address: IpAddr) -> Option<(&ObjectKey, &Pod)> {
        self.pods.iter().find(|(_, pod)| pod.addresses.contains(&address))
    }
}

/// Of the addresses that a name has those that a pod can ask: of families that it has itself.
fn within_reach(pod: &Pod, whose: &str, addresses: &[IpAddr]) -> Result<Vec<IpAddr>, String> {
    let shares = |ip: &&IpAddr| pod.addresses.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
    let found: Vec<IpAddr> = addresses.iter().filter(shares).copied().collect();
    if found.is_empty() {
        Err(format!("{whose} has no address, or none of a family that the pod has"))
    } else {
        Ok(found)
    }
}

/// A Service before a pod of the same name, as names are asked for; by each of its addresses.
fn ends(
    facts: &Facts,
    (from, source_pod): (&ObjectKey, &Pod),
    what: &str,
    asked: &Asked<'_>,
    source: Option<&Member>,
) -> Result<Vec<Ends>, String> {
    if let Ok(address) = what.trim_matches(['[', ']']).parse::<IpAddr>() {
        let front = Frontend::new(address, asked.transport(), asked.number()?);
        let found = facts.services.iter().find(|(_, service)| service.cluster_ips.contains(&address));
        return Ok(vec![match found {
            Some((key, service)) => served(facts, key, service, front, source),
            None => Ends::At { first: Vec::new(), ends: vec![SocketAddr::new(address, asked.number()?)] },
        }]);
    }
    let key = named(what, &from.namespace);
    if let Some(service) = facts.services.get(&key) {
        let port = service.ports.iter().find(|port| port.name == asked.port || port.port.to_string() == asked.port);
        let number = port.map(|port| port.port).ok_or_else(|| format!("Service {key} has no port {}", asked.port))?;
        let front = |address| Frontend::new(address, asked.transport(), number);
        let addresses = within_reach(source_pod, &format!("Service {key}"), &service.cluster_ips)?;
        return Ok(addresses.into_iter().map(|ip| served(facts, &key, service, front(ip), source)).collect());
    }
    let pod = facts.pods.get(&key).ok_or_else(|| format!("there is no Service {key}, and {}", missing(facts, &key)))?;
    let (addresses, port) = (within_reach(source_pod, &format!("pod {key}"), &pod.addresses)?, asked.number()?);
    let ends = addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect();
    Ok(vec![Ends::At { first: Vec::new(), ends }])
}

fn served(facts: &Facts, key: &ObjectKey, service: &Service, front: Frontend, source: Option<&Member>) -> Ends {
    let slices = facts.slices.iter().filter(|(slice, one)| slice.namespace == key.namespace && one.service == key.name);
    let slices: Vec<&Slice> = slices.map(|(_, slice)| slice).collect();
    let around =
        source.map(|node| Topology { node: node.name.clone(), zone: node.zone.clone(), ..Topology::default() });
    let at = format!("Service {key}");
    if facts.pod_at(front.address).is_some() {
        let first = vec![Step::new(&at, true, "every node answers it itself")];
        return Ends::At { first, ends: vec![SocketAddr::new(front.address, front.port)] };
    }
    let mut fronts = match service.is_gateway {
        true => to_proxy(service, &source.into_iter().flat_map(overlay_addresses).collect::<Vec<_>>()),
        false => verdicts(service, &slices, &around.unwrap_or_default()),
    };
    match fronts.remove(&front) {
        Some(Verdict::Serve { endpoints, .. }) if service.is_gateway => {
            let why = "it is a Gateway's: the proxy of the pod's own node answers";
            Ends::At { first: vec![Step::new(&at, true, why)], ends: endpoints }
        }
        Some(Verdict::Serve { endpoints, .. }) => {
            let why = format!("{} port {} has endpoints: {}", front.address, front.port, endpoints.len());
            Ends::At { first: vec![Step::new(&at, true, why)], ends: endpoints }
        }
        Some(Verdict::Refuse) => Ends::Nowhere(Step::new(&at, false, "no endpoint is ready: refused")),
        Some(Verdict::Drop) => {
            Ends::Nowhere(Step::new(&at, false, "no endpoint is on this node, as its policy asks: dropped"))
        }
        None => {
            Ends::Nowhere(Step::new(&at, false, format!("it has no port {} over this protocol: refused", front.port)))
        }
    }
}

fn overlay_addresses(node: &Member) -> impl Iterator<Item = IpAddr> {
    node.pod_ranges.iter().copied().filter_map(overlay_address)
}

fn has_address(node: &Member, address: IpAddr) -> bool {
    node.addresses.iter().map(SocketAddr::ip).chain(overlay_addresses(node)).any(|own| own == address)
}

/// One way: out by the pod's policies, over the tunnel, in by the other's.
fn way(
    facts: &Facts,
    (from, pod): (&ObjectKey, &Pod),
    end: SocketAddr,
    asked: &Asked<'_>,
    mut steps: Vec<Step>,
) -> Way {
    let other = facts.pod_at(end.ip());
    let label = other.map_or_else(|| end.to_string(), |(key, _)| format!("{end} ({key})"));
    let port = (asked.protocol, end.port());
    let itself = other.is_some_and(|(key, _)| key == from);
    let side = |subject: (&ObjectKey, &Pod), direction, (address, peer): (IpAddr, Option<(&ObjectKey, &Pod)>)| {
        let labels = |key: &ObjectKey| facts.namespaces.get(&key.namespace).map(Vec::as_slice).unwrap_or_default();
        let peer = peer.map(|(key, pod)| (key.namespace.as_str(), labels(key), pod));
        let policies = facts.policies.iter().filter(|(key, _)| key.namespace == subject.0.namespace);
        let policies = policies.map(|(key, policy)| (key.name.as_str(), policy));
        let subject = (labels(subject.0), subject.1);
        judge_all(&facts.cluster, policies, subject, direction, End { address, pod: peer }, port)
    };
    // The cluster's DNS is judged as a pod, though the node answers.
    if other.is_none() && facts.node_of(pod).is_some_and(|node| has_address(node, end.ip())) {
        let at = format!("egress of {from}");
        steps.push(match side((from, pod), Direction::Egress, (end.ip(), other)) {
            denied @ Judgement::Denied(_) => judged(&at, denied),
            _ => Step::new(&at, true, "a pod reaches its own node, unless an administrator denies it"),
        });
    } else if !itself {
        steps.push(judged(&format!("egress of {from}"), side((from, pod), Direction::Egress, (end.ip(), other))));
    }
    // No policy keeps anybody out of what a node itself answers.
    if let Some((key, server)) = other.filter(|(_, server)| !itself && facts.node_of(server).is_some()) {
        steps.extend(tunnel(facts, pod, server));
        let source = pod.addresses.iter().find(|one| one.is_ipv4() == end.is_ipv4()).copied();
        let source = source.unwrap_or(end.ip());
        steps.push(judged(
            &format!("ingress of {key}"),
            side((key, server), Direction::Ingress, (source, Some((from, pod)))),
        ));
    }
    // What drops it is the last thing that it meets.
    let dropped = steps.iter().position(|step| !step.passes);
    steps.truncate(dropped.map_or(steps.len(), |at| at + 1));
    Way { end: label, reached: dropped.is_none(), steps }
}

fn judged(at: &str, judgement: Judgement) -> Step {
    match judgement {
        Judgement::Open => Step::new(at, true, "no policy is about it"),
        Judgement::Passes(by) => Step::new(at, true, format!("allowed by {}", by.join(", "))),
        Judgement::Denied(by) => Step::new(at, false, format!("dropped: denied by {by}")),
        Judgement::Dropped(by) => {
            Step::new(at, false, format!("dropped: isolated by {}, none of which allows it", by.join(", ")))
        }
    }
}

/// The way between two nodes, as far as this one knows.
fn tunnel(facts: &Facts, from: &Pod, to: &Pod) -> Option<Step> {
    let (here, there) = (facts.node_of(from)?, facts.node_of(to)?);
    if here.id == there.id {
        return None;
    }
    let at = format!("tunnel {} to {}", here.name, there.name);
    let far = [here.id, there.id].into_iter().find(|id| *id != facts.own);
    let is_ours = here.id == facts.own || there.id == facts.own;
    let path = far.filter(|_| is_ours).and_then(|far| facts.paths.get(&far));
    Some(match path {
        Some(true) => Step::new(&at, true, "up"),
        Some(false) => Step::new(&at, false, "down: no packet came for 2 s"),
        None => Step::new(&at, true, format!("taken for up: only {} and {} know", here.name, there.name)),
    })
}

#[cfg(test)]
mod tests;
