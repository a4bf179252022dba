//! Controllers for Ingresses and the Gateway API.

mod created_once;
pub mod gateway;
pub mod gateway_class;
pub mod ingress;
pub mod ingress_service;
pub mod route_problems;
#[cfg(test)]
pub(crate) mod test_definitions;
