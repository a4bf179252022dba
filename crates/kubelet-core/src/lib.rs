//! The kubelet's decision logic, with no clock or I/O. [`pod::plan`] compares a pod with what is running and returns
//! the next steps and the pod's status. [`node`] handles pod admission and node status.
//!
//! Follows upstream's kubelet: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>. Every
//! decision is derived from the observed state and the persisted [`PodHistory`], so a restarted kubelet resumes where
//! the previous one stopped.
//!
//! The `kubelet` crate executes the steps.

pub mod cni;
pub mod config;
mod container;
pub mod event;
pub mod eviction;
pub mod node;
pub mod observed;
pub mod pod;
pub mod pod_history;
pub mod pod_spec;
pub mod resources;
pub mod stats;
pub mod status;
pub mod step;
pub mod text;
pub mod volume;

pub use config::Config;
pub use container::{env, image, probe, security};
pub use eviction::thresholds as eviction_thresholds;
pub use node::{root_dir, shutdown, user_namespaces};
pub use observed::Observed;
pub use pod::{Input, Plan};
pub use pod_history::PodHistory;
pub use resources::resize;
pub use step::{Outcome, SequenceKey, Step, StepResult, StepSequence};
