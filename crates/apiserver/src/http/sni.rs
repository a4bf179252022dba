//! Selects the serving certificate by SNI.
//!
//! Every member's name can lead to this server, and clients reject a single certificate with thousands of names.

use std::{collections::HashMap, sync::Arc};

use rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::credentials::secrets::Secrets;

/// Resolves the serving certificate from the SNI name.
#[derive(Debug)]
pub(super) struct ByName {
    /// Used for all other names, and for IP addresses, which clients do not send in SNI.
    first: Arc<CertifiedKey>,
    more: HashMap<String, Arc<CertifiedKey>>,
}

impl ByName {
    pub(super) fn of(secrets: &Secrets) -> Result<Self, rustls::Error> {
        let provider = rustls::crypto::ring::default_provider();
        let certified = |chain, key| CertifiedKey::from_der(chain, key, &provider).map(Arc::new);
        let mut more = HashMap::new();
        for named in &secrets.more_serving {
            let shown = certified(named.chain.clone(), named.key.clone_key())?;
            more.extend(named.names.iter().map(|name| (name.to_ascii_lowercase(), shown.clone())));
        }
        Ok(Self { first: certified(secrets.serving_chain.clone(), secrets.serving_key.clone_key())?, more })
    }
}

impl ResolvesServerCert for ByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(hello.server_name().and_then(|name| self.more.get(name)).unwrap_or(&self.first).clone())
    }
}
