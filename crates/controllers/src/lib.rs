//! The built-in controllers: reconcilers that compare objects and return the changes to make.
//! Spec: <https://kubernetes.io/docs/concepts/architecture/controller/>.
//!
//! A reconciler is a pure function. It takes a [`View`] at one revision, a [`Key`] and a time, and returns a [`Plan`].
//! The runner guarantees that:
//! - a key runs again only on a view that includes the last write made for it, so stale reads never repeat an action;
//! - a write with an unknown outcome is resolved before the key runs again;
//! - all writes are fenced by the leadership term, and a new leader starts only after it has seen every acknowledged
//!   write;
//! - a new leader reconciles every key, not only the changed ones;
//! - a key that panics a reconciler three times is quarantined.
//!
//! In return, reconcilers are level-triggered and stateless: any key can run at any time, any number of times.
//! To add a controller, add one file and one entry in [`CONTROLLERS`].

mod access;
pub mod change;
pub mod k3s_compat;
mod lister;
mod machinery;
mod node;
pub mod plan;
mod priority;
mod resource_ext;
mod routing;
mod service;
mod storage;
pub mod verdict;
pub mod view;
mod workload;
#[cfg(test)]
mod world;

pub use access::{
    api_trust_bundle, cluster_role_aggregation, pod_certificate_cleaner, root_ca, service_account,
    service_account_token,
};
pub use change::{Change, Kinds, Watch};
use jiff::Timestamp;
pub use machinery::{
    api_registration, custom_resource_definition, event_ttl, garbage_collector, namespace, resource_quota,
    storage_version_migration,
};
pub use node::reachability::UNFIT;
pub use node::{device_taint_eviction, node_lifecycle, pod_gc, resource_claim, taint_eviction};
pub use plan::{Action, Event, Patch, Plan, Preconditions, Propagation, Target};
pub use priority::Priority;
pub use routing::{gateway, gateway_class, ingress, ingress_service, route_problems};
pub use service::{
    api_address, cluster_services, endpoint_slice, endpoint_slice_mirroring, endpoints, ip_address, load_balancer,
    metrics_services, service_cidr,
};
pub use storage::{attach_detach, ephemeral_volume, persistent_volume, storage_protection};
pub use view::{Cluster, Object, View};
pub use workload::{
    cron_job, daemon_set, deployment, disruption, horizontal_pod_autoscaler, job, replica_set, stateful_set,
    ttl_after_finished,
};

/// The field manager for controller writes. Matches upstream, because clients expect it.
pub const MANAGER: &str = "kube-controller-manager";

/// A work queue key. Each controller defines its meaning; usually it is an object's namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The namespace, or empty for cluster-scoped objects.
    pub namespace: String,
    /// The name. Controllers that handle several kinds also encode the kind here.
    pub name: String,
}

impl Key {
    /// Creates a key.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

/// A controller's registration: its identity, watches and reconcile function.
#[derive(Debug)]
pub struct Controller {
    /// The name used in logs and observations.
    pub name: &'static str,
    /// The ServiceAccount in kube-system that the controller acts as. Its role is in `auth::bootstrap`.
    pub account: &'static str,
    /// The watches that enqueue keys. A resync calls them for every object, as if it had just been created.
    pub watches: &'static [Watch],
    /// Enqueues keys when the cluster state changes. Use [`change::ignore_cluster`] if the controller does not depend
    /// on it.
    pub on_cluster_change: fn(&Cluster, &mut Vec<Key>),
    /// Returns the changes needed for one key.
    pub reconcile: fn(&dyn View, &Key, Timestamp) -> Plan,
}

/// All built-in controllers.
pub const CONTROLLERS: &[Controller] = &[
    api_registration::CONTROLLER,
    api_trust_bundle::CONTROLLER,
    attach_detach::CONTROLLER,
    cluster_role_aggregation::CONTROLLER,
    cluster_services::CONTROLLER,
    api_address::CONTROLLER,
    cron_job::CONTROLLER,
    custom_resource_definition::CONTROLLER,
    endpoint_slice::CONTROLLER,
    endpoint_slice_mirroring::CONTROLLER,
    endpoints::CONTROLLER,
    daemon_set::CONTROLLER,
    deployment::CONTROLLER,
    device_taint_eviction::CONTROLLER,
    device_taint_eviction::RULE_STATUS,
    disruption::CONTROLLER,
    ephemeral_volume::CONTROLLER,
    garbage_collector::CONTROLLER,
    gateway::CONTROLLER,
    gateway_class::CONTROLLER,
    ingress::CONTROLLER,
    ingress_service::CONTROLLER,
    ip_address::CONTROLLER,
    job::CONTROLLER,
    k3s_compat::CONTROLLER,
    load_balancer::CONTROLLER,
    metrics_services::CONTROLLER,
    namespace::CONTROLLER,
    node_lifecycle::CONTROLLER,
    persistent_volume::CONTROLLER,
    pod_certificate_cleaner::CONTROLLER,
    pod_gc::CONTROLLER,
    replica_set::CONTROLLER,
    replica_set::REPLICATION,
    resource_claim::CONTROLLER,
    resource_quota::CONTROLLER,
    root_ca::CONTROLLER,
    service_account::CONTROLLER,
    service_account_token::CONTROLLER,
    service_cidr::CONTROLLER,
    stateful_set::CONTROLLER,
    storage_protection::ATTRIBUTES,
    storage_protection::CLAIMS,
    storage_protection::UNUSED,
    storage_protection::VOLUMES,
    taint_eviction::CONTROLLER,
    ttl_after_finished::CONTROLLER,
];

/// Controllers with one key per workload or node, whose keys interact only through write preconditions. Upstream also
/// runs them with several workers.
const INDEPENDENT: &[Controller] = &[
    deployment::CONTROLLER,
    endpoint_slice::CONTROLLER,
    endpoints::CONTROLLER,
    job::CONTROLLER,
    node_lifecycle::CONTROLLER,
    replica_set::CONTROLLER,
    stateful_set::CONTROLLER,
];

impl Controller {
    /// Returns whether several keys can be reconciled concurrently.
    #[must_use]
    pub fn has_independent_keys(&self) -> bool {
        INDEPENDENT.iter().any(|controller| controller.name == self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_controller_has_a_role() {
        for controller in CONTROLLERS {
            let known = auth::bootstrap::controllers::CONTROLLERS.iter().any(|(name, _)| *name == controller.account);
            assert!(known, "{} acts as {}", controller.name, controller.account);
        }
    }
}
