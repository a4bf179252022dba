//! Service and ingress traffic: nftables rules, network policies, the overlay, load balancers and ingress routes.
//!
//! Everything here runs in the data plane process, except `routes`, which prepares its input in the control process.

pub(crate) mod connections;
pub(crate) mod ingress;
pub(crate) mod overlay;
pub(crate) mod policies;
pub mod routes;
pub(crate) mod ruleset;
pub(crate) mod services;
pub(crate) mod suspension;
