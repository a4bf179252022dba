//! The nodes' own addresses, which serve where no pool is set, and the ports of theirs that no Service may have. Main type: [`Nodes`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use api::{
    address, condition,
    kinds::{
        endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME},
        node::{CLOUD_PROVIDER, NODE},
        read::{items, text},
    },
    meta,
};
use serde_json::Value;

use crate::{Cluster, View};

/// Keeps a node out of load balancers.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Ports that nodes use whatever is set: who loses them loses the node. The API's and the kubelet's are asked for.
const RESERVED: &[(&str, i64, &str)] = &[
    ("TCP", 22, "ssh"),
    ("TCP", 7443, "the nodes among themselves"),
    ("UDP", 7443, "the nodes among themselves"),
    ("UDP", 7444, "the pods' network"),
    ("TCP", 7445, "the addresses of Gateways"),
];

/// See the file's head.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    /// Addresses of the nodes that may serve, by name.
    pub(super) serving: BTreeMap<String, Vec<IpAddr>>,
    /// Those of all: no pool gives them away.
    pub(super) all: BTreeSet<IpAddr>,
    /// A cloud-controller-manager looks after one of them, and so after load balancers.
    pub(super) are_clouds: bool,
    reserved: BTreeMap<(String, i64), &'static str>,
}

impl Nodes {
    /// Nodes that are away do not serve, unless all are: then it is not theirs that something is wrong.
    pub(super) fn of(view: &dyn View) -> Self {
        let nodes: Vec<_> = view.list(&NODE, "").collect();
        let fit = |node: &&Value| !is_excluded(node) && !meta::is_being_deleted(node);
        let fitting: Vec<&Value> = nodes.iter().map(|node| &**node).filter(fit).collect();
        let mut alive: Vec<&Value> = fitting.iter().copied().filter(|node| is_alive(node, view.cluster())).collect();
        if alive.is_empty() {
            alive = fitting;
        }
        let port = |node: &Value| node.pointer("/status/daemonEndpoints/kubeletEndpoint/Port")?.as_i64();
        let kubelets = nodes.iter().filter_map(|node| Some((("TCP".to_owned(), port(node)?), "the kubelet")));
        let apis = view.cluster().members.iter().flat_map(|member| &member.api_addresses);
        let apis = apis.map(|address| (("TCP".to_owned(), i64::from(address.port())), "the API"));
        let fixed = RESERVED.iter().map(|(protocol, port, whose)| (((*protocol).to_owned(), *port), *whose));
        Self {
            serving: alive.into_iter().map(|node| (meta::name(node).to_owned(), addresses(node))).collect(),
            are_clouds: nodes.iter().any(|node| is_clouds(node)),
            all: nodes.iter().flat_map(|node| addresses(node)).collect(),
            reserved: kubelets.chain(apis).chain(fixed).collect(),
        }
    }

    /// What a port of the nodes is used for, if they need it themselves.
    pub(super) fn reserved(&self, (protocol, port): (&str, i64)) -> Option<&'static str> {
        self.reserved.get(&(protocol.to_owned(), port)).copied()
    }
}

/// What of a node matters here.
pub(super) fn facts(node: &Value) -> (Vec<IpAddr>, [bool; 4]) {
    let states = [is_excluded(node), meta::is_being_deleted(node), condition::holds(node, "Ready"), is_clouds(node)];
    (addresses(node), states)
}

fn is_clouds(node: &Value) -> bool {
    meta::annotation(node, CLOUD_PROVIDER).is_some()
}

fn is_excluded(node: &Value) -> bool {
    meta::label(node, EXCLUDED).is_some()
}

/// While only its control process is away, a node serves on.
fn is_alive(node: &Value, cluster: &Cluster) -> bool {
    let silence = cluster.member(meta::name(node)).and_then(|member| member.silent);
    silence.map_or_else(|| condition::holds(node, "Ready"), |silence| silence.reachable)
}

fn addresses(node: &Value) -> Vec<IpAddr> {
    let internal = items(node, "/status/addresses").iter().filter(|one| text(one, "/type") == "InternalIP");
    let ips = internal.filter_map(|one| text(one, "/address").parse().ok());
    // Nobody beside a node reaches its loopback addresses.
    ips.filter(|ip| address::special(*ip).is_none()).collect()
}

/// Nodes that have ready endpoints of a Service.
pub(super) fn with_endpoints(view: &dyn View, service: &Value) -> BTreeSet<String> {
    let slices = view.labelled(&ENDPOINT_SLICE, meta::namespace(service), &[(SERVICE_NAME, meta::name(service))]);
    slices.iter().flat_map(|slice| ready_nodes(slice)).map(str::to_owned).collect()
}

/// Nodes on which a slice has ready endpoints.
pub(super) fn ready_nodes(slice: &Value) -> BTreeSet<&str> {
    let ready = |one: &&Value| one.pointer("/conditions/ready") != Some(&Value::Bool(false));
    items(slice, "/endpoints").iter().filter(ready).map(|one| text(one, "/nodeName")).collect()
}
