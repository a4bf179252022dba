//! Finds the real Traefik, and reports those of its routes that are not served.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::meta;
use api_json::Value;
use api_views::{Node, Service};
use ingress_core::Name;
use ingress_core::classes::shared_ports::{ROUTE_PLURALS, Receiver, SharedPorts, object_hosts};
use ingress_core::classes::{ClassOwner, Classes};
use ingress_core::ingress::{MIDDLEWARE_GROUPS, PORTS};

use super::address::{is_node_address, with_aliases};
use super::allowlists::BlindAllowlists;
use super::{Problem, read_settings};
use crate::View;
use crate::resource_ext::ResourceExt;

/// The label that Traefik's chart puts on its Service.
pub const TRAEFIK_LABEL: (&str, &str) = ("app.kubernetes.io/name", "traefik");

/// The warning for one of Traefik's routes in a cluster without Traefik.
pub const TRAEFIK_MISSING: &str = "Mesh does not serve this kind, and found no Traefik: install Traefik (see \
                                   docs/networking/traefik.md), or use an Ingress";

/// Returns whether a Service is Traefik's.
#[must_use]
pub fn is_traefik_service(service: &Value) -> bool {
    let (key, value) = TRAEFIK_LABEL;
    meta::label(service, key) == Some(value)
}

/// Returns whether Traefik is installed. Its chart can leave out the IngressClass.
pub(super) fn is_installed(view: &dyn View, classes: &Classes) -> bool {
    classes.has(ClassOwner::Traefik) || !view.services().labelled("", &[TRAEFIK_LABEL]).is_empty()
}

/// Returns the node addresses whose ports 80 and 443 the proxy shares with Traefik. The hosts are not yet divided.
///
/// The label gives a Service nothing: it counts only for addresses at which the Service would get every request.
#[must_use]
pub fn shared_ports(view: &dyn View) -> Option<SharedPorts> {
    let mut services = view.services().selected("spec.type", "LoadBalancer").filter(can_share).peekable();
    services.peek()?;

    let settings = read_settings(view);
    if !settings.share_ports || settings.proxy.proxy_protocol {
        return None;
    }

    services.find_map(|service| {
        let addresses = node_addresses(view, &service);
        let service = Name::new(service.namespace(), service.name());
        (!addresses.is_empty()).then(|| SharedPorts { service, addresses, ..SharedPorts::default() })
    })
}

/// Returns the node addresses at which a Service receives connections.
fn node_addresses(view: &dyn View, service: &Service) -> BTreeSet<IpAddr> {
    let points = service.status().load_balancer().ingress().iter().filter(|point| point.ip_mode() != "Proxy");
    let assigned: Vec<IpAddr> = points.filter_map(|point| point.ip().parse().ok()).collect();

    // A Service has either node addresses or pool addresses.
    if !assigned.iter().any(|ip| is_node_address(view, *ip)) {
        return BTreeSet::new();
    }

    let mut addresses = BTreeSet::from_iter(with_aliases(view, assigned));
    if auth::exposure::is_private(service.as_value()) {
        // A node with a mapped public address may have the same LAN address as a node at another site.
        let is_mapped = |node: &Node| node.status().addresses().iter().any(|entry| entry.type_() == "ExternalIP");
        for node in view.nodes().list("").filter(is_mapped) {
            for ip in view.cluster().lan_addresses.get(node.name()).into_iter().flatten() {
                addresses.remove(ip);
            }
        }
    }

    addresses
}

/// Returns whether a Service is Traefik's, and can receive ports 80 and 443 through the proxy.
fn can_share(service: &Service) -> bool {
    let spec = service.spec();

    // Behind the proxy, every client has a private address, which Traefik's allowlists may admit.
    let needs_client_addresses =
        spec.external_traffic_policy() == "Local" || !spec.load_balancer_source_ranges().is_empty();
    let has_port =
        |number: u16| spec.ports().iter().any(|port| port.port() == i64::from(number) && port.protocol() == "TCP");

    is_traefik_service(service.as_value()) && !needs_client_addresses && PORTS.into_iter().all(has_port)
}

/// Returns the problems of Traefik's routes in a namespace, or in all namespaces if it is empty.
pub(super) fn route_problems(view: &dyn View, classes: &Classes, namespace: &str) -> Vec<Problem> {
    let kinds = view.catalog().stored();
    let kinds =
        kinds.filter(|kind| MIDDLEWARE_GROUPS.contains(&kind.group()) && ROUTE_PLURALS.contains(&kind.plural()));
    let mut routes = kinds.flat_map(|kind| view.list(kind, namespace)).peekable();

    if routes.peek().is_none() {
        return Vec::new();
    }
    if !is_installed(view, classes) {
        return routes.map(|route| Problem::new(&route, "NoController", TRAEFIK_MISSING.to_owned())).collect();
    }

    let allowlists = BlindAllowlists::read(view);
    let problem = |route: &Value| {
        let lost = || lost_host(view, route, object_hosts(route).iter().map(String::as_str), Receiver::Mesh);
        allowlists.problem(route).or_else(lost)
    };
    routes.filter_map(|route| problem(&route)).collect()
}

/// Reports an object if both controllers have one of its hosts, and `winner` receives that host.
pub(super) fn lost_host<'a>(
    view: &dyn View,
    object: &Value,
    mut hosts: impl Iterator<Item = &'a str>,
    winner: Receiver,
) -> Option<Problem> {
    let contested = view.gateway_evaluator().findings.contested_hosts;
    let host = hosts.find(|host| contested.get(*host) == Some(&winner))?;

    let rules = if host.is_empty() { "rules without a host".to_owned() } else { format!("rules for {host}") };
    let winner = match winner {
        Receiver::Mesh => "Mesh",
        Receiver::Traefik => "Traefik",
    };
    let message = format!(
        "its {rules} are not served, because {winner} has such rules too and receives the requests: use one \
         controller for each host"
    );
    Some(Problem::new(object, "HostSplit", message))
}
