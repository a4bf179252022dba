//! Selects the serving certificate by SNI.
//!
//! Every member's name can lead to this server, and clients reject a single certificate with thousands of names.

use std::collections::HashMap;
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::credentials::secrets::Secrets;

/// Resolves the serving certificate from the SNI name.
#[derive(Debug)]
pub(super) struct SniResolver {
    /// Used for all other names, and for IP addresses, which clients do not send in SNI.
    fallback: Arc<CertifiedKey>,
    by_name: HashMap<String, Arc<CertifiedKey>>,
}

impl SniResolver {
    pub(super) fn of(secrets: &Secrets) -> Result<Self, rustls::Error> {
        let certified = |chain, key| tls_compat::certified_key(chain, key).map(Arc::new);
        let mut by_name = HashMap::new();
        for named in &secrets.more_serving {
            let certificate = certified(named.chain.clone(), named.key.clone_key())?;
            by_name.extend(named.names.iter().map(|name| (name.to_ascii_lowercase(), certificate.clone())));
        }

        Ok(Self { fallback: certified(secrets.serving_chain.clone(), secrets.serving_key.clone_key())?, by_name })
    }
}

impl ResolvesServerCert for SniResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(hello.server_name().and_then(|name| self.by_name.get(name)).unwrap_or(&self.fallback).clone())
    }
}
