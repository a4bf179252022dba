//! Measures the ingress and cluster DNS beside the programs that they replace.
//!
//! Each benchmark has its own cluster. The peers run in the first node's network namespace, and use the same backend.

mod clients;
pub(super) mod dns;
mod proxies;
pub(super) mod requests;
mod rounds;
pub(super) mod routes;
mod testbed;
pub(super) mod websockets;
