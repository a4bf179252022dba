//! Determines which Services and fields this controller owns. Other load balancers may run in the same cluster;
//! `managedFields` identifies what they wrote, and that is left alone.

use std::net::IpAddr;

use api::kinds::read::text;
use api::kinds::service::fields;
use api::{managed, meta};
use api_json::Value;

use super::request::ingress;
use crate::MANAGER;

/// This controller's `spec.loadBalancerClass`. It also handles Services without a class.
pub const CLASS: &str = "mesh.dev/load-balancer";

/// Upstream's finalizer, shared by all load balancers. It holds a Service until its load balancer has cleaned up.
pub(super) const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Returns whether the Service has type LoadBalancer.
pub(super) fn is_load_balancer(service: &Value) -> bool {
    fields::service_type(service) == "LoadBalancer"
}

/// Returns whether the Service has this controller's class or none.
pub(super) fn is_of_class(service: &Value) -> bool {
    ["", CLASS].contains(&text(service, "/spec/loadBalancerClass"))
}

/// Returns whether the Service explicitly has this controller's class.
pub(super) fn has_explicit_class(service: &Value) -> bool {
    text(service, "/spec/loadBalancerClass") == CLASS
}

/// Returns whether this controller may write the addresses: there are none, or it wrote them.
pub(super) fn owns_addresses(service: &Value) -> bool {
    ingress(service).is_empty() || wrote(service, &["f:status", "f:loadBalancer"], "f:ingress")
}

/// Returns whether this controller's finalizer must be removed after a deletion or type change.
pub(super) fn waits_for_cleanup(service: &Value) -> bool {
    (meta::is_being_deleted(service) || !is_load_balancer(service))
        && meta::finalizers(service).any(|name| name == CLEANUP)
        && wrote(service, &["f:metadata", "f:finalizers"], &format!("v:\"{CLEANUP}\""))
}

/// Returns whether the controllers' field manager owns a field. True if there are no managed fields.
fn wrote(service: &Value, path: &[&str], field: &str) -> bool {
    let Some(entries) = managed::decode(service).filter(|entries| !entries.is_empty()) else { return true };
    let has = |entry: &managed::Entry| {
        path.iter().try_fold(entry.fields.clone(), |set, element| set.below(element)).is_some_and(|set| set.has(field))
    };
    entries.iter().any(|entry| entry.manager == MANAGER && has(entry))
}

/// Returns the addresses in the Service's status.
pub(super) fn addresses(service: &Value) -> Vec<IpAddr> {
    ingress(service).iter().filter_map(|point| text(point, "/ip").parse().ok()).collect()
}
