//! The helpers of the proxy's actors: announcements and health checks for load balancers, and the backends, access log
//! and metrics of the ingress proxy.

pub mod announcer;
pub mod backends;
pub mod cluster_addresses;
pub mod fitness;
pub mod health_check;
pub mod observe;
pub mod plain_http;
