//! The client for outgoing HTTP requests: to registries, webhooks, identity providers, ACME, S3 and the API (ADR 123).
//!
//! Each request has its own HTTP/1.1 connection, so an idle node holds no sockets or buffers. Redirects are left to
//! the caller, which knows who may see its credentials.

mod client;
mod connect;
mod error;
mod exchange;
mod headers;
mod no_proxy;
mod origin;
mod proxy;
#[cfg(test)]
mod tests;
mod tls;

pub use client::{Client, Dialer};
pub use connect::{Stream, connect_tcp};
pub use error::Error;
pub use exchange::{Body, send_over};
pub use headers::{basic_auth, redirect_target, retry_after};
pub use no_proxy::NoProxy;
pub use origin::Origin;
pub use proxy::{Proxy, Route, set_cluster_hosts};
pub use tls::{Tls, Trust};
