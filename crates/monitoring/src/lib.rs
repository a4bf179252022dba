//! This node's Prometheus metrics, its history of logs, metrics and events, the network map and the paths to other members.

pub mod history;
pub mod metrics;
pub mod network_map;
pub mod paths;
pub mod process;
pub mod shed_connections;
