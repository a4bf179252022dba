//! Measures and limits the resource usage of pods.

pub mod disk_usage;
pub mod eviction;
pub mod qos_cgroups;
pub mod stats_collector;
