//! Controllers for Ingresses and the Gateway API.

pub mod gateway;
pub mod ingress;
pub mod route_problems;
