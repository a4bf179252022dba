//! The built-in admission plugins.

pub(crate) mod certificates;
pub(crate) mod default_ingress_class;
mod default_toleration_seconds;
pub(crate) mod dra_admin_access;
pub(crate) mod limit_ranger;
pub mod namespace_lifecycle;
pub(crate) mod node_restriction;
pub(crate) mod pod;
pub mod pod_security;
pub(crate) mod pod_topology_labels;
pub(crate) mod priority;
pub(crate) mod rbac_escalation;
pub mod resource_quota;
mod runtime_class;
pub mod service_account;
pub(crate) mod storage;
pub(crate) mod taint_nodes_by_condition;
