//! Determines which Services and fields this controller owns. Other load balancers may run in the same cluster;
//! `managedFields` identifies what they wrote, and that is left alone.

use std::net::IpAddr;

use api::kinds::service::fields;
use api::{managed, meta};
use api_views::Service;

use super::request::ingress;
use crate::MANAGER;
use crate::resource_ext::ResourceExt;

/// This controller's `spec.loadBalancerClass`. It also handles Services without a class.
pub const CLASS: &str = "mesh.dev/load-balancer";

/// Upstream's finalizer, shared by all load balancers. It holds a Service until its load balancer has cleaned up.
pub(super) const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";

/// Returns whether the Service has type LoadBalancer.
pub(super) fn is_load_balancer(service: &Service) -> bool {
    fields::service_type(service.as_value()) == "LoadBalancer"
}

/// Returns whether the Service has this controller's class or none.
pub(super) fn is_of_class(service: &Service) -> bool {
    ["", CLASS].contains(&service.spec().load_balancer_class())
}

/// Returns whether the Service explicitly has this controller's class.
pub(super) fn has_explicit_class(service: &Service) -> bool {
    service.spec().load_balancer_class() == CLASS
}

/// Returns whether this controller may write the addresses: there are none, or it wrote them.
pub(super) fn owns_addresses(service: &Service) -> bool {
    ingress(service).is_empty() || wrote(service, &["f:status", "f:loadBalancer"], "f:ingress")
}

/// Returns whether this controller's finalizer must be removed after a deletion or type change.
pub(super) fn waits_for_cleanup(service: &Service) -> bool {
    (service.is_being_deleted() || !is_load_balancer(service))
        && meta::finalizers(service.as_value()).any(|name| name == CLEANUP)
        && wrote(service, &["f:metadata", "f:finalizers"], &format!("v:\"{CLEANUP}\""))
}

/// Returns whether the controllers' field manager owns a field. True if there are no managed fields.
fn wrote(service: &Service, path: &[&str], field: &str) -> bool {
    let Some(entries) = managed::decode(service.as_value()).filter(|entries| !entries.is_empty()) else { return true };

    entries.iter().filter(|entry| entry.manager == MANAGER).any(|entry| {
        let parent = path.iter().try_fold(entry.fields.clone(), |set, element| set.below(element));
        parent.is_some_and(|set| set.has(field))
    })
}

/// Returns the addresses in the Service's status.
pub(super) fn addresses(service: &Service) -> Vec<IpAddr> {
    ingress(service).iter().filter_map(|point| point.ip().parse().ok()).collect()
}
