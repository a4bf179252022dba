//! The machine and its Node object.

pub mod host_checks;
pub mod host_files;
pub mod host_info;
pub(crate) mod host_monitor;
pub(crate) mod membership;
pub mod node_info;
pub mod node_shutdown;
pub mod node_status;
