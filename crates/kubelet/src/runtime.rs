//! The kubelet's view of the container runtime, and the isolation that it sets up for containers.

pub(crate) mod cri;
pub mod runtime_cache;
pub(crate) mod runtime_leaks;
pub mod security_profiles;
pub mod user_namespaces;
