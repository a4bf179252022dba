//! The ports on which the nodes receive the traffic of all namespaces. A tenant's Service cannot have them.

use std::collections::BTreeSet;

use api_views::Service;
use auth::exposure::{INGRESS_PORTS, RESTRICTED, is_restricted};
use ingress_core::gateway::{GROUP, GatewayObjects, class_of, shares_node_addresses};

use crate::View;
use crate::gateway::GatewayView;
use crate::resource_ext::ResourceExt;

/// Returns the ports of Ingresses and of shared Gateways. The former count even before there is an Ingress, so that
/// being first gains nothing.
pub(super) fn list(view: &dyn View) -> BTreeSet<i64> {
    let mut ports = BTreeSet::from(INGRESS_PORTS);
    let kind = view.catalog().stored().find(|kind| kind.group == GROUP && kind.plural == "gateways");
    let Some(kind) = kind else { return ports };

    // One tenant's Gateway must not displace another tenant's Service.
    for gateway in view.list(kind, "").filter(|gateway| !is_restricted(gateway)) {
        let class = GatewayView(view).get("gatewayclasses", &class_of(&gateway));
        if class.is_some_and(|class| shares_node_addresses(&class)) {
            let listeners = gateway["spec"]["listeners"].as_array().into_iter().flatten();
            ports.extend(listeners.filter_map(|listener| listener["port"].as_i64()));
        }
    }
    ports
}

/// Returns the command with which an administrator lifts a Service's restriction.
pub(super) fn approval_command(service: &Service) -> String {
    let gateway = service.metadata().owner_references().iter().find(|owner| owner.kind() == "Gateway");
    let gateway = gateway.map(|owner| format!("gateways.{GROUP}/{} ", owner.name())).unwrap_or_default();
    format!("kubectl annotate -n {} {gateway}service/{} {RESTRICTED}-", service.namespace(), service.name())
}
