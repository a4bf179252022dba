//! Supervised workers. This crate owns restarts, deadlines, work queues and status reporting, and is the only one that
//! uses actix. It knows nothing about Kubernetes.
//!
//! An [`ActorSystem`] runs hosts. A [`Host`] supervises a [`Work`], and its [`Handle`] queues keys for it.

pub mod host;
pub mod metrics;
pub mod queue;
pub mod system;

pub use host::{Error, Handle, Host, Key, Next, Observation, Rules, Urgency, Work};
pub use metrics::QueueMetrics;
pub use system::ActorSystem;
