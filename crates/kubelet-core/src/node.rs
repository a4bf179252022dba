//! Node-level logic: pod admission ([`admit()`]), and the node's capacity and conditions ([`plan`]).
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/>.

use std::collections::BTreeMap;

use api_json::Value;

pub(crate) mod admission;
pub mod app_armor;
mod conditions;
mod host_info;
pub mod lease;
pub mod log_query;
pub mod reserved;
mod resources;
pub mod root_dir;
pub mod shutdown;
mod static_pods;
pub mod sysctls;
pub mod user_namespaces;

pub use admission::{REJECTED, admit, reason, shutdown_rejection};
pub use conditions::{NodePlan, plan};
pub use host_info::{Disk, HostHealth, HostInfo, HugePages, Inodes, Pids, RuntimeOutage};
pub use static_pods::{StaticPodError, is_mirror, is_mirror_of, mirror, static_pod};

/// Quantities by resource, as stored.
pub type ResourceList = BTreeMap<String, Value>;

#[cfg(test)]
mod tests;
