//! Node-level logic: pod admission ([`admit()`]), and the node's capacity and conditions ([`plan`]).
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/>.

use std::collections::BTreeMap;

use serde_json::Value;

pub(crate) mod admit;
pub mod app_armor;
mod conditions;
mod facts;
mod files;
pub mod lease;
pub mod log_query;
mod resources;
pub mod sysctls;

pub use admit::{REJECTED, admit, closed, reason};
pub use conditions::{NodePlan, plan};
pub use facts::{Disk, Facts, Silence};
pub use files::{StaticPodError, is_mirror, is_mirror_of, mirror, static_pod};

/// Quantities by resource, as stored.
pub type ResourceList = BTreeMap<String, Value>;

#[cfg(test)]
mod tests;
