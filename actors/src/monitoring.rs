//! This node's Prometheus metrics, its history of logs, metrics and events, and the network map.

pub(crate) mod history;
pub mod metrics;
pub mod network_map;
pub(crate) mod process;
pub(crate) mod shed_connections;
