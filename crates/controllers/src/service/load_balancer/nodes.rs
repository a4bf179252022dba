//! The node addresses that serve when no pool is configured, and the node ports that Services cannot use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::kinds::endpoint_slice::SERVICE_NAME;
use api::kinds::node::CLOUD_PROVIDER;
use api::{address, condition};
use api_views::{Endpoint, EndpointSlice, Node, Service};
use membership_core::reachability::is_private;

use super::request::Port;
use crate::resource_ext::ResourceExt;
use crate::{Cluster, View};

/// The label that excludes a node from load balancers.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Ports that nodes always need; a Service on one would cut the node off. The API and kubelet ports are looked up
/// separately.
const RESERVED: &[(&str, i64, &str)] = &[
    ("TCP", 22, "ssh"),
    ("TCP", 7443, "node-to-node traffic"),
    ("UDP", 7443, "node-to-node traffic"),
    ("UDP", 7444, "the pod network"),
    ("TCP", 7445, "Gateway addresses"),
    ("TCP", 10256, "the proxy's health check"),
    ("TCP", 10257, "the controllers' metrics"),
    ("TCP", 10259, "the scheduler's metrics"),
];

/// The addresses at which one node serves load balancers.
#[derive(Debug)]
pub(super) struct NodeAddresses {
    /// The addresses for a Service that may be public.
    pub(super) advertised: Vec<IpAddr>,
    /// The addresses that the internet cannot reach.
    pub(super) private: Vec<IpAddr>,
}

impl NodeAddresses {
    fn of(node: &Node, cluster: &Cluster) -> Self {
        let advertised = addresses(node);
        if has_mapped_address(node) {
            return Self { advertised, private: Vec::new() };
        }

        let local = cluster.lan_addresses.get(node.name()).unwrap_or(&advertised);
        let private = local.iter().copied().filter(|ip| is_private(*ip) && !ip.is_loopback()).collect();
        Self { advertised, private }
    }
}

/// Behind a 1:1 NAT, packets from the internet arrive at the node's private address.
fn has_mapped_address(node: &Node) -> bool {
    node.status().addresses().iter().any(|entry| entry.type_() == "ExternalIP")
}

/// The nodes' addresses and reserved ports.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// The addresses of the eligible nodes, by node name.
    pub(super) serving: BTreeMap<String, NodeAddresses>,
    /// The addresses of all nodes. Pools never assign them.
    pub(super) all: BTreeSet<IpAddr>,
    /// Whether a cloud-controller-manager manages any node, and therefore load balancers.
    pub(super) cloud_managed: bool,
    reserved: BTreeMap<(String, i64), &'static str>,
}

impl Nodes {
    /// Excludes nodes that are down, unless all are, in which case the fault probably lies elsewhere.
    pub(super) fn of(view: &dyn View) -> Self {
        let nodes: Vec<_> = view.nodes().list("").collect();
        let is_eligible = |node: &&Node| !is_excluded(node) && !node.is_being_deleted();
        let eligible: Vec<&Node> = nodes.iter().filter(is_eligible).collect();

        let mut alive: Vec<&Node> = eligible.iter().copied().filter(|node| is_alive(node, view.cluster())).collect();
        if alive.is_empty() {
            alive = eligible;
        }

        Self {
            serving: alive
                .into_iter()
                .map(|node| (node.name().to_owned(), NodeAddresses::of(node, view.cluster())))
                .collect(),
            cloud_managed: nodes.iter().any(is_cloud_managed),
            all: nodes.iter().flat_map(addresses).collect(),
            reserved: reserved_ports(&nodes, view.cluster()),
        }
    }

    /// Returns what a port is reserved for, if the nodes need it.
    pub(super) fn reserved(&self, port: Port<'_>) -> Option<&'static str> {
        self.reserved.get(&(port.protocol.to_owned(), port.number)).copied()
    }
}

/// Returns what the nodes use each port for, by protocol and number.
fn reserved_ports(nodes: &[Node], cluster: &Cluster) -> BTreeMap<(String, i64), &'static str> {
    let mut reserved = BTreeMap::new();
    for port in nodes.iter().filter_map(|node| node.status().daemon_endpoints().kubelet_endpoint().port_opt()) {
        reserved.insert(("TCP".to_owned(), port), "the kubelet");
    }
    for address in cluster.members.iter().flat_map(|member| &member.api_addresses) {
        reserved.insert(("TCP".to_owned(), i64::from(address.port())), "the API");
    }
    for &(protocol, port, purpose) in RESERVED {
        reserved.insert((protocol.to_owned(), port), purpose);
    }
    reserved
}

/// Returns the node fields that affect assignment.
pub(super) fn relevant_state(node: &Node) -> (Vec<IpAddr>, [bool; 5]) {
    let states = [
        is_excluded(node),
        node.is_being_deleted(),
        condition::holds(node.as_value(), "Ready"),
        is_cloud_managed(node),
        has_mapped_address(node),
    ];
    (addresses(node), states)
}

fn is_cloud_managed(node: &Node) -> bool {
    node.annotation(CLOUD_PROVIDER).is_some()
}

fn is_excluded(node: &Node) -> bool {
    node.label(EXCLUDED).is_some()
}

/// A node keeps serving while only its control process is down.
fn is_alive(node: &Node, cluster: &Cluster) -> bool {
    let outage = cluster.member(node.name()).and_then(|member| member.outage);
    outage.map_or_else(|| condition::holds(node.as_value(), "Ready"), |outage| outage.data_plane_reachable)
}

/// Returns the addresses at which a node serves load balancers: its external ones if its internal ones are overlay
/// addresses.
fn addresses(node: &Node) -> Vec<IpAddr> {
    let kind = if crate::node::node_labels::is_private(node) { "ExternalIP" } else { "InternalIP" };
    let listed = node.status().addresses().iter().filter(|entry| entry.type_() == kind);
    let ips = listed.filter_map(|entry| entry.address().parse().ok());
    // Loopback addresses are not reachable from other hosts.
    ips.filter(|ip| address::special(*ip).is_none()).collect()
}

/// Returns the nodes with ready endpoints of a Service.
pub(super) fn with_endpoints(view: &dyn View, service: &Service) -> BTreeSet<String> {
    let slices = view.endpoint_slices().labelled(service.namespace(), &[(SERVICE_NAME, service.name())]);
    slices.iter().flat_map(|slice| ready_nodes(slice)).map(str::to_owned).collect()
}

/// Returns the nodes with ready endpoints in a slice.
pub(super) fn ready_nodes(slice: &EndpointSlice) -> BTreeSet<&str> {
    let ready = |endpoint: &&Endpoint| endpoint.conditions().ready_opt() != Some(false);
    slice.endpoints().iter().filter(ready).map(|endpoint| endpoint.node_name()).collect()
}
