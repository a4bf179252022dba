//! Generic HTTP serving: connections, bodies, query strings and content negotiation.

pub mod accept;
pub mod body;
mod coalesce;
pub mod connection;
pub mod handshake;
pub mod listener;
pub mod origin;
pub mod oversized;
pub mod query;
mod sni;
pub mod tls;
