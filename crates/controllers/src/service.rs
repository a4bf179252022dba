//! Controllers for Services: endpoints, load balancer addresses and the built-in Services.

pub mod api_address;
pub mod cluster_services;
pub mod endpoint_slice;
pub mod endpoint_slice_mirroring;
pub mod endpoints;
pub mod ip_address;
pub mod load_balancer;
pub mod metrics_services;
pub mod service_cidr;
pub(crate) mod service_pods;
