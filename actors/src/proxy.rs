//! Service and ingress traffic: nftables rules, network policies, the overlay, load balancers and ingress routes.
//!
//! Everything here runs in the data plane process, except `routes`, which prepares its input in the control process.

pub(crate) mod announcer;
pub(crate) mod connections;
pub(crate) mod health_check;
pub(crate) mod ingress;
mod local_readiness;
pub(crate) mod node_names;
pub(crate) mod objects;
pub(crate) mod overlay;
pub(crate) mod plain_http;
pub(crate) mod policies;
pub(crate) mod references;
pub mod routes;
pub(crate) mod services;
pub(crate) mod state;
pub(crate) mod suspension;
