//! What should be: deciders that compare objects and say what to change. Main types: [`Controller`] and [`CONTROLLERS`].
//! Spec: <https://kubernetes.io/docs/concepts/architecture/controller/>.
//!
//! Pure: a decider sees a [`View`] at one revision, a [`Key`] and a time, and returns a [`Plan`]. Who runs it keeps this
//! contract:
//! - a key runs again only on a View at or after the last write made for it, so that a decider never repeats itself
//!   because it reads the past;
//! - a write with an unknown outcome is settled before the key runs again;
//! - all writes are fenced by the leadership term, and a new leader starts only once it has seen all that was
//!   acknowledged before; beside what changes, it asks for every key there is;
//! - a key that panics a decider three times is set aside.
//!
//! In return a decider is level-triggered: any key at any time, any number of times, nothing remembered in between.
//! A new controller is one file and one row.

pub mod api_registration;
pub mod attach_detach;
pub mod change;
pub mod cluster_role_aggregation;
pub mod cluster_services;
pub mod cron_job;
pub mod custom_resource_definition;
pub mod daemon_set;
pub mod deployment;
pub mod device_taint_eviction;
pub mod disruption;
pub mod endpoint_slice;
pub mod endpoint_slice_mirroring;
pub mod endpoints;
mod entrances;
pub mod ephemeral_volume;
pub mod expiry;
pub mod garbage_collector;
pub mod gateway;
mod history;
pub mod horizontal_pod_autoscaler;
pub mod ingress;
pub mod job;
pub mod load_balancer;
pub mod namespace;
pub mod node_lifecycle;
pub mod persistent_volume;
pub mod plan;
pub mod pod_gc;
pub mod replica_set;
pub mod resource_claim;
pub mod resource_quota;
pub mod root_ca;
pub mod service_account;
pub mod service_account_token;
pub mod service_cidr;
mod service_pods;
pub mod stateful_set;
pub mod storage_protection;
pub mod taint_eviction;
pub mod ttl_after_finished;
pub mod view;
mod workload;
#[cfg(test)]
mod world;

use jiff::Timestamp;

pub use change::{Change, Kinds, Watch};
pub use plan::{Action, Event, Patch, Plan, Preconditions, Propagation, Target};
pub use view::{Cluster, Object, View};

/// Field manager of what controllers write, as clients know it.
pub const MANAGER: &str = "kube-controller-manager";

/// What a decider is asked about, as its controller understands it; mostly an object's namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Namespace; empty for what is cluster-wide.
    pub namespace: String,
    /// Name within it; controllers of many kinds say the kind here too.
    pub name: String,
}

impl Key {
    /// A key.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

/// One controller.
#[derive(Debug)]
pub struct Controller {
    /// Name, in logs and observations.
    pub name: &'static str,
    /// The ServiceAccount of kube-system as which it acts; `auth::bootstrap` has its role.
    pub account: &'static str,
    /// What wakes it. A resync calls these for every object there is, as if it had just been created.
    pub watches: &'static [Watch],
    /// What facts about the cluster wake, when they change: [`change::no_facts`] for nothing.
    pub facts: fn(&Cluster, &mut Vec<Key>),
    /// Decides what is missing for one key.
    pub reconcile: fn(&dyn View, &Key, Timestamp) -> Plan,
}

/// Every controller.
pub const CONTROLLERS: &[Controller] = &[
    api_registration::CONTROLLER,
    attach_detach::CONTROLLER,
    cluster_role_aggregation::CONTROLLER,
    cluster_services::CONTROLLER,
    cron_job::CONTROLLER,
    custom_resource_definition::CONTROLLER,
    endpoint_slice::CONTROLLER,
    endpoint_slice_mirroring::CONTROLLER,
    endpoints::CONTROLLER,
    daemon_set::CONTROLLER,
    deployment::CONTROLLER,
    device_taint_eviction::CONTROLLER,
    disruption::CONTROLLER,
    ephemeral_volume::CONTROLLER,
    garbage_collector::CONTROLLER,
    gateway::CONTROLLER,
    ingress::CONTROLLER,
    job::CONTROLLER,
    load_balancer::CONTROLLER,
    namespace::CONTROLLER,
    node_lifecycle::CONTROLLER,
    persistent_volume::CONTROLLER,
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
    storage_protection::VOLUMES,
    taint_eviction::CONTROLLER,
    ttl_after_finished::CONTROLLER,
];

/// Those with a key for each workload or node, whose decisions share nothing but what their writes are conditional on. Upstream gives them several
/// workers, too.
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
    /// Whether several of its keys may be worked on at a time.
    #[must_use]
    pub fn has_independent_keys(&self) -> bool {
        INDEPENDENT.iter().any(|one| one.name == self.name)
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
