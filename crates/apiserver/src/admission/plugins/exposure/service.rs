//! Handles the claims in a tenant's Service that the data plane would serve before any controller has seen them.

use api::kinds::service::SERVICE;
use api_json::json;
use api_views::Service;
use auth::exposure::{INGRESS_PORTS, RESTRICTED, is_restricted};
use store::View;

use super::{Context, addresses, ports};
use crate::status::ApiError;

/// Checks a write by which a tenant adds a claim.
pub(super) fn restrict(cx: &Context<'_>, old: Option<&Service>, service: &mut Service) -> Result<(), ApiError> {
    if !service.spec().external_ips().is_empty() {
        return Err(forbidden(service, "spec.externalIPs can intercept the traffic to any address"));
    }
    warn_about_external_name(cx, service);

    let Some(old) = old else { return Ok(()) };
    // Marking the Service instead would take the cluster's Ingress controller off the network.
    if has_ingress_port(service) && receives_ingress_traffic(cx.view, old) {
        return Err(forbidden(service, "it receives the traffic to port 80 or 443 of the nodes"));
    }

    if !ports::added_ports(Some(old), service).is_empty() && has_shared_address(cx.view, service) {
        // The new port may be someone else's, so the load balancer must assign the addresses again.
        service.status_mut().set_load_balancer(json!({}));
    }
    Ok(())
}

fn forbidden(service: &Service, why: &str) -> ApiError {
    let reason = format!(
        "{why}, so only an administrator, or a user who may patch services/status in this namespace, can set its \
         addresses, ports and selector"
    );
    ApiError::forbidden(&SERVICE, service.metadata().name(), &reason)
}

/// Warns if `externalName` is an address of the cluster. The proxy rejects such a name when it resolves it, and the
/// warning explains that 503 in advance.
fn warn_about_external_name(cx: &Context<'_>, service: &Service) {
    let Some(ip) = addresses::parse(service.spec().external_name()) else { return };

    if addresses::of_nodes(cx.view).contains(&ip) || addresses::of_services_outside(cx.view, "").contains(&ip) {
        cx.request.warnings.add([format!(
            "spec.externalName: {ip} belongs to the cluster, so Ingresses cannot use this Service while it has the \
             annotation {RESTRICTED}, which an administrator can remove"
        )]);
    }
}

fn has_ingress_port(service: &Service) -> bool {
    service.spec().ports().iter().any(|port| INGRESS_PORTS.contains(&port.port()))
}

fn receives_ingress_traffic(view: &View, service: &Service) -> bool {
    if is_restricted(service.as_value()) || !has_ingress_port(service) {
        return false;
    }

    let nodes = addresses::of_nodes(view);
    addresses::of_load_balancer(service).any(|ip| nodes.contains(&ip))
}

/// Returns whether a load balancer address of the Service also belongs to a node or to a Service in another namespace.
fn has_shared_address(view: &View, service: &Service) -> bool {
    let mut shared = addresses::of_nodes(view);
    shared.extend(addresses::of_services_outside(view, service.metadata().namespace()));
    addresses::of_load_balancer(service).any(|ip| shared.contains(&ip))
}
