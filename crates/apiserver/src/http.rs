//! HTTP without Kubernetes: connections, bodies, queries, negotiation.

pub mod accept;
pub mod body;
mod by_name;
pub mod connection;
mod gather;
pub mod listener;
pub mod origin;
pub mod query;
pub mod tls;
