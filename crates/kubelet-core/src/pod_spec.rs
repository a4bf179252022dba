//! What the kubelet reads from a pod beyond the plain accessors of [`api_views::Pod`].
//!
//! Every pod has passed the API's validation, a static pod included, so a field has the right type and range.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

mod containers;
mod convert;
pub mod defaults;
mod restart_policy;
pub(crate) mod restart_rule;
mod volumes;

pub(crate) use containers::target_container_name;
pub use containers::{Kind, PodContainers, has_claim_for, is_sidecar};
pub(crate) use convert::{port_number, string_map, strings};
pub use restart_policy::RestartPolicy;
pub(crate) use restart_rule::can_restart_all;
pub(crate) use volumes::{claim_name, has_generated_files, size_limit};
