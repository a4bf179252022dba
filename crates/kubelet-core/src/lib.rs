//! The kubelet's decision logic, with no clock or I/O. [`pod::plan`] compares a pod with what is running and returns
//! the next steps and the pod's status. [`node`] handles pod admission and node status.
//!
//! Follows the kubelet of Kubernetes 1.36: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>. Every
//! decision is derived from the observed state and the persisted [`PodHistory`], so a restarted kubelet resumes where
//! the previous one stopped.
//!
//! The `kubelet` crate executes the steps.

pub mod config;
pub mod env;
pub mod event;
pub mod eviction;
pub mod eviction_thresholds;
pub mod image;
pub mod model;
pub mod node;
pub mod observed;
pub mod pod;
pub mod pod_history;
pub mod probe;
pub mod resize;
pub mod resources;
pub mod root_dir;
pub mod security;
pub mod shutdown;
pub mod stats;
pub mod status;
pub mod step;
pub mod text;
pub mod user_namespaces;
pub mod volume;

pub use config::Config;
pub use observed::Observed;
pub use pod::{Input, Plan};
pub use pod_history::PodHistory;
pub use step::{Outcome, SequenceKey, Step, StepResult, StepSequence};
