//! This node's Prometheus metrics, and its history of logs, metrics and events.

pub(crate) mod history;
pub mod metrics;
pub(crate) mod process;
