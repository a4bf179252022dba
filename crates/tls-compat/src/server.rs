//! Keeps a server from exchanging keys with P-384, unless the client supports nothing else.
//!
//! rustls chooses that group whenever both sides support it, even if the client sent a key share for another. That costs
//! nearly every client a round trip, and the server three times the CPU time. A configuration can omit a group, but not
//! rank it.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{NamedGroup, ServerConfig};

use crate::ring_provider;

/// One server's configurations, which differ only in their key exchange groups.
#[derive(Debug)]
pub struct ServerConfigs {
    without_p384: Arc<ServerConfig>,
    with_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Calls `build` with the provider for each configuration.
    ///
    /// # Errors
    /// Returns the first error of `build`.
    pub fn new<E>(build: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>) -> Result<Self, E> {
        let mut without_p384 = ring_provider();
        without_p384.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);

        Ok(Self { without_p384: build(without_p384.into())?.into(), with_p384: build(ring_provider().into())?.into() })
    }

    /// Returns the configuration for a client that supports these groups.
    #[must_use]
    pub fn select(&self, supported: &[NamedGroup]) -> &Arc<ServerConfig> {
        let faster = &self.without_p384.crypto_provider().kx_groups;

        if faster.iter().any(|group| supported.contains(&group.name())) { &self.without_p384 } else { &self.with_p384 }
    }
}
