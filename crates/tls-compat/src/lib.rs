//! Accepts the certificates that Go's `crypto/tls` accepts and rustls rejects, where users supply them: for webhooks,
//! aggregated API servers, registries and Ingresses. [`insecure`] accepts any certificate. Connections between nodes do
//! not use this crate.

mod any_client;
mod direct;
mod ecdsa;
pub mod insecure;
mod key;
mod provider;
mod server;
mod verifier;

pub use any_client::accept_any_client;
pub use key::{certified_key, expiry};
pub use provider::{provider, ring_provider};
pub use server::ServerConfigs;
pub use verifier::BundleVerifier;
