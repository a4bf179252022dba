//! The ports on which the nodes receive the traffic of all namespaces. A tenant's Service cannot have them.

use std::collections::BTreeSet;

use api::kinds::read::text;
use api_json::Value;
use api_views::Service;
use auth::exposure::{INGRESS_PORTS, RESTRICTED, is_restricted};
use ingress_core::gateway::{GROUP, GatewayObjects, class_of, shares_node_addresses};

use super::request::Port;
use crate::gateway::GatewayView;
use crate::resource_ext::ResourceExt;
use crate::{Object, View};

/// Returns the ports of Ingresses and of shared Gateways. The former count even before there is an Ingress, so that
/// being first gains nothing.
pub(super) fn list(view: &dyn View) -> BTreeSet<i64> {
    let mut ports = BTreeSet::from(INGRESS_PORTS);
    for gateway in shared_gateways(view) {
        ports.extend(listeners(&gateway).filter_map(|listener| listener["port"].as_i64()));
    }
    ports
}

/// Returns a shared Gateway that is not newer than a Service, and for which the proxy listens on this port.
pub(super) fn earlier_gateway(view: &dyn View, service: &Service, port: Port<'_>) -> Option<Object> {
    let created = |object: &Value| text(object, "/metadata/creationTimestamp").to_owned();
    let is_proxied = |listener: &Value| {
        listener["port"] == port.number && ["HTTP", "HTTPS", "TLS"].contains(&text(listener, "/protocol"))
    };

    shared_gateways(view).into_iter().find(|gateway| {
        port.protocol == "TCP" && created(gateway) <= created(service.as_value()) && listeners(gateway).any(is_proxied)
    })
}

fn listeners(gateway: &Value) -> impl Iterator<Item = &Value> {
    gateway["spec"]["listeners"].as_array().into_iter().flatten()
}

/// Returns the administrators' Gateways on the nodes' addresses. One tenant's Gateway must not displace another tenant's
/// Service.
fn shared_gateways(view: &dyn View) -> Vec<Object> {
    let kind = view.catalog().stored().find(|kind| kind.group() == GROUP && kind.plural() == "gateways");
    let is_shared = |gateway: &Object| {
        let class = GatewayView(view).get("gatewayclasses", &class_of(gateway));
        !is_restricted(gateway) && class.is_some_and(|class| shares_node_addresses(&class))
    };

    kind.into_iter().flat_map(|kind| view.list(kind, "")).filter(is_shared).collect()
}

/// Returns the command with which an administrator lifts a Service's restriction.
pub(super) fn approval_command(service: &Service) -> String {
    let gateway = service.metadata().owner_references().iter().find(|owner| owner.kind() == "Gateway");
    let gateway = gateway.map(|owner| format!("gateways.{GROUP}/{} ", owner.name())).unwrap_or_default();
    format!("kubectl annotate -n {} {gateway}service/{} {RESTRICTED}-", service.namespace(), service.name())
}
