//! The pods, and the Services of a seed. Does no I/O.
//!
//! All frontends are on the first node. Clients and endpoints are on both, which covers every relative position.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use cluster::SeededRng;
use serde_json::{Value, json};

pub(super) const IMAGE: &str = "example.test/echo-server:1";

/// `data/services/node.sh` assigns these names and the first node's address.
pub(super) const NODES: [&str; 2] = ["services-1", "services-2"];
pub(super) const NODE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 250, 0, 1);

pub(super) const TARGET_PORT: u16 = 8080;
pub(super) const HOST_PORT: u16 = 7000;
pub(super) const REPLACED_HOST_PORT: u16 = 7001;

/// The group whose pods terminate and are replaced.
pub(super) const REPLACED: &str = "replaced";

/// The labels that Services select.
pub(super) const GROUPS: [&str; 8] = ["none", "unready", "near", "far", "both", "near-host", "far-host", REPLACED];

/// Load balancer source ranges: none, the outside client, the nodes, and the pods.
const SOURCE_RANGES: [Option<&str>; 5] =
    [None, None, Some("10.250.0.254/32"), Some("10.250.0.0/30"), Some("10.42.0.0/16")];

const POLICIES: [&str; 2] = ["Cluster", "Local"];
const PROTOCOLS: [&str; 2] = ["TCP", "UDP"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodKind {
    Plain,
    Unready,
    HostNetwork,
    HostPort(u16),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Pod {
    pub(super) name: &'static str,
    pub(super) node: &'static str,
    pub(super) groups: &'static [&'static str],
    pub(super) kind: PodKind,
}

/// The pods that run throughout.
pub(super) const PODS: [Pod; 6] = [
    Pod { name: "pod-1", node: NODES[0], groups: &[], kind: PodKind::Plain },
    Pod { name: "pod-2", node: NODES[1], groups: &["unready"], kind: PodKind::Unready },
    Pod { name: "backend-1", node: NODES[0], groups: &["near", "both"], kind: PodKind::HostPort(HOST_PORT) },
    Pod { name: "backend-2", node: NODES[1], groups: &["far", "both"], kind: PodKind::Plain },
    Pod { name: "host-1", node: NODES[0], groups: &["near-host"], kind: PodKind::HostNetwork },
    Pod { name: "host-2", node: NODES[1], groups: &["far-host"], kind: PodKind::HostNetwork },
];

impl Pod {
    pub(super) fn manifest(&self) -> Value {
        let container = json!({ "name": "echo", "image": IMAGE, "args": [self.name, TARGET_PORT.to_string()] });
        let mut spec = json!({
            "nodeName": self.node,
            "containers": [container],
            "automountServiceAccountToken": false,
            "terminationGracePeriodSeconds": 3600,
        });

        match self.kind {
            PodKind::Plain => {}
            PodKind::Unready => spec["readinessGates"] = json!([{ "conditionType": "example.test/never" }]),
            PodKind::HostNetwork => spec["hostNetwork"] = json!(true),
            PodKind::HostPort(port) => {
                let port = |protocol| json!({ "protocol": protocol, "containerPort": TARGET_PORT, "hostPort": port });
                spec["containers"][0]["ports"] = json!(PROTOCOLS.map(port));
            }
        }

        let labels: Value = self.groups.iter().map(|group| (*group, "yes")).collect();
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": self.name, "labels": labels }, "spec": spec })
    }
}

/// A Service with every kind of frontend, for TCP and UDP.
#[derive(Clone, Copy, Debug)]
pub(super) struct Service {
    /// Determines the name, the addresses and the ports.
    number: u8,
    pub(super) group: &'static str,
    external_policy: &'static str,
    internal_policy: &'static str,
    pub(super) has_affinity: bool,
    source_range: Option<&'static str>,
}

/// Returns a Service for each group and each pair of traffic policies. The other settings are random.
pub(super) fn services(random: &mut SeededRng) -> Vec<Service> {
    let mut services = Vec::new();
    let mut number = 0;

    for group in GROUPS {
        for external_policy in POLICIES {
            let with_affinity = *random.pick(&POLICIES);

            for internal_policy in POLICIES {
                number += 1;
                let has_affinity = internal_policy == with_affinity;
                let source_range = *random.pick(&SOURCE_RANGES);
                services.push(Service { number, group, external_policy, internal_policy, has_affinity, source_range });
            }
        }
    }
    services
}

impl Service {
    /// Returns a Service with default settings, which no seed produces.
    pub(super) fn marker(index: u8) -> Self {
        Self {
            number: 100 + index,
            group: "both",
            external_policy: "Cluster",
            internal_policy: "Cluster",
            has_affinity: false,
            source_range: None,
        }
    }

    pub(super) fn name(&self) -> String {
        format!("service-{}", self.number)
    }

    fn port(&self) -> u16 {
        9000 + u16::from(self.number)
    }

    fn node_port(&self) -> u16 {
        30000 + u16::from(self.number)
    }

    pub(super) fn health_port(&self) -> Option<u16> {
        (self.external_policy == "Local").then(|| 31000 + u16::from(self.number))
    }

    pub(super) fn cluster_address(&self) -> SocketAddr {
        ([10, 43, 1, self.number], self.port()).into()
    }

    fn external_ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, 100, self.number)
    }

    fn balancer_ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, 100, 128 + self.number)
    }

    pub(super) fn frontends(&self) -> Vec<(&'static str, SocketAddr)> {
        let mut frontends = vec![
            ("cluster IP", self.cluster_address()),
            ("external IP", (self.external_ip(), self.port()).into()),
            ("load balancer", (self.balancer_ip(), self.port()).into()),
            ("load balancer on the node", (NODE_ADDRESS, self.port()).into()),
        ];
        frontends.extend(node_frontends(self.node_port()));
        frontends
    }

    pub(super) fn manifest(&self) -> Value {
        let port = |protocol: &str| {
            json!({
                "name": protocol.to_lowercase(),
                "protocol": protocol,
                "port": self.port(),
                "targetPort": TARGET_PORT,
                "nodePort": self.node_port(),
            })
        };

        let spec = json!({
            "type": "LoadBalancer",
            // The suite assigns the addresses, so that they are the same on both clusters.
            "loadBalancerClass": "example.test/compare",
            "selector": { self.group: "yes" },
            "ports": PROTOCOLS.map(port),
            "clusterIP": self.cluster_address().ip(),
            "externalIPs": [self.external_ip()],
            "externalTrafficPolicy": self.external_policy,
            "internalTrafficPolicy": self.internal_policy,
            "healthCheckNodePort": self.health_port(),
            "sessionAffinity": if self.has_affinity { "ClientIP" } else { "None" },
            "loadBalancerSourceRanges": self.source_range.as_slice(),
        });
        json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": self.name() }, "spec": spec })
    }

    /// Returns a status with an address as MetalLB assigns it, and one as k3s does.
    pub(super) fn status(&self) -> Value {
        json!({ "status": { "loadBalancer": { "ingress": [{ "ip": self.balancer_ip() }, { "ip": NODE_ADDRESS }] } } })
    }
}

impl fmt::Display for Service {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "endpoints={} external={} internal={}", self.group, self.external_policy, self.internal_policy)?;
        write!(out, " affinity={} sources={}", self.has_affinity, self.source_range.unwrap_or("all"))
    }
}

/// Returns the frontends of a NodePort or a host port.
pub(super) fn node_frontends(port: u16) -> [(&'static str, SocketAddr); 3] {
    [
        ("node address", (NODE_ADDRESS, port).into()),
        ("localhost", (Ipv4Addr::LOCALHOST, port).into()),
        // Debian resolves the host's own name to this address.
        ("127.0.1.1", ([127, 0, 1, 1], port).into()),
    ]
}
