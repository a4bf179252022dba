//! This node's Prometheus metrics, and its history of logs, metrics and events.

pub mod metrics;
pub(crate) mod records;
