//! The built-in admission plugins.

pub(crate) mod certificates;
pub(crate) mod default_ingress_class;
mod default_toleration_seconds;
pub(crate) mod dra_admin_access;
pub(crate) mod pod;
pub mod pod_security;
pub mod resource_quota;
pub mod service_account;
pub(crate) mod storage;
pub(crate) mod taint_nodes_by_condition;
