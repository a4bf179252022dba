//! Lists the ports that Services and this node's pods publish outside the cluster.

use std::net::IpAddr;

use actors::Node;
use api::meta;
use api_views::{Pod, Service};
use auth::exposure;

/// The addresses on which a port is published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    AllNodes,
    /// The private addresses of all nodes.
    PrivateNodes,
    ThisNode,
    Addresses(Vec<IpAddr>),
}

/// A port that leads to pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PublishedPort {
    /// The number and protocol, such as `5432/tcp`.
    pub(super) port: String,
    /// The object, such as `Service default/postgres`.
    pub(super) owner: String,
    pub(super) binding: Binding,
    /// Whether it is published on IPv6 addresses too.
    pub(super) has_ipv6: bool,
    /// Whether a firewall sees the traffic as forwarded, and not as input to the node.
    pub(super) is_forwarded: bool,
}

/// Returns `None` if the node does not know the Services.
pub(super) async fn list(node: &Node) -> Option<Vec<PublishedPort>> {
    let allows_external_ips = node.local.config.allow_external_ips;

    let mut ports = Vec::new();
    for service in node.services().await? {
        ports.extend(of_service(Service::of(&service), allows_external_ips));
    }
    for pod in node.pods() {
        ports.extend(of_pod(Pod::of(&pod)));
    }
    Some(ports)
}

pub(super) fn of_service(service: &Service, allows_external_ips: bool) -> Vec<PublishedPort> {
    let spec = service.spec();
    let balanced = service.status().load_balancer().ingress().iter().map(|entry| entry.ip());
    let external = spec.external_ips().iter().filter(|_| allows_external_ips).filter_map(|ip| ip.as_str());
    let addresses: Vec<IpAddr> = balanced.chain(external).filter_map(|ip| ip.parse().ok()).collect();

    let nodes = if exposure::is_private(service.as_value()) { Binding::PrivateNodes } else { Binding::AllNodes };
    let publish = |number: i64, protocol: &str, binding| PublishedPort {
        port: format!("{number}/{}", protocol.to_lowercase()),
        owner: format!("Service {}/{}", service.metadata().namespace(), service.metadata().name()),
        binding,
        has_ipv6: spec.ip_families().iter().any(|family| *family == "IPv6"),
        // A Gateway's Service leads to the node's own proxy.
        is_forwarded: meta::label(service.as_value(), "mesh.dev/gateway").is_none(),
    };

    let mut ports = Vec::new();
    for port in spec.ports() {
        if !addresses.is_empty() {
            ports.push(publish(port.port(), port.protocol(), Binding::Addresses(addresses.clone())));
        }
        if port.node_port() != 0 {
            ports.push(publish(port.node_port(), port.protocol(), nodes.clone()));
        }
    }

    if spec.health_check_node_port() != 0 {
        let port = publish(spec.health_check_node_port(), "TCP", Binding::AllNodes);
        let owner = format!("health check of {}", port.owner);
        ports.push(PublishedPort { owner, has_ipv6: true, is_forwarded: false, ..port });
    }
    ports
}

fn of_pod(pod: &Pod) -> Vec<PublishedPort> {
    if matches!(pod.status().phase(), "Succeeded" | "Failed") {
        return Vec::new();
    }

    let containers = pod.spec().containers().iter().chain(pod.spec().init_containers());
    let ports = containers.flat_map(|container| container.ports()).filter(|port| port.host_port() != 0);
    let published = ports.map(|port| PublishedPort {
        port: format!("{}/{}", port.host_port(), port.protocol().to_lowercase()),
        owner: format!("Pod {}/{}", pod.metadata().namespace(), pod.metadata().name()),
        binding: match port.host_ip().parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Binding::Addresses(vec![ip]),
            _ => Binding::ThisNode,
        },
        has_ipv6: pod.spec().host_network() || pod.status().pod_ips().iter().any(|entry| entry.ip().contains(':')),
        is_forwarded: !pod.spec().host_network(),
    });
    published.collect()
}
