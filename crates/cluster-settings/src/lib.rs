//! Parses the ConfigMaps that both controllers and nodes read.

pub mod api_address;
pub mod load_balancer;
