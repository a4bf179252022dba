//! Keys and trust roots the API server holds; never shown.

use std::fmt;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// What the API server proves itself with and trusts. `Debug` shows no key.
pub struct Secrets {
    /// Serving certificate, leaf first.
    pub serving_chain: Vec<CertificateDer<'static>>,
    /// Its private key.
    pub serving_key: PrivateKeyDer<'static>,
    /// Further ones, for names that it lacks.
    pub more_serving: Vec<Named>,
    /// Roots of client certificates (API client CA, node CA).
    pub client_roots: Vec<CertificateDer<'static>>,
    /// The CA that signed the serving certificate, in PEM: what clients pin, published to them.
    pub serving_ca_pem: String,
    /// Private key that signs ServiceAccount tokens, PKCS#8 PEM.
    pub token_key_pem: String,
    /// Further such keys, whose tokens are taken too.
    pub more_token_keys_pem: Vec<String>,
    /// That of the client roots which has a successor and is about to be dropped.
    pub fading_root: Option<CertificateDer<'static>>,
    /// Client certificates that count no more.
    pub revoked: auth::certificate::Revoked,
    /// What servers of other API groups know this one by.
    pub front_proxy: Option<FrontProxy>,
}

/// A serving certificate for clients that ask for one of its names.
pub struct Named {
    /// These.
    pub names: Vec<String>,
    /// Leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// Its private key.
    pub key: PrivateKeyDer<'static>,
}

impl fmt::Debug for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Named").field(&self.names).finish()
    }
}

/// How this server proves that it speaks for a user whom it has asked who he is.
pub struct FrontProxy {
    /// Certificate, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// Its private key.
    pub key: PrivateKeyDer<'static>,
    /// Who signed it, in PEM: what those servers are told to believe.
    pub authority_pem: String,
}

impl fmt::Debug for FrontProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FrontProxy")
    }
}

impl Clone for FrontProxy {
    fn clone(&self) -> Self {
        Self { chain: self.chain.clone(), key: self.key.clone_key(), authority_pem: self.authority_pem.clone() }
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets")
            .field("serving_chain", &self.serving_chain.len())
            .field("client_roots", &self.client_roots.len())
            .finish_non_exhaustive()
    }
}

/// Certificates in DER from PEM text; what is no certificate is skipped.
#[must_use]
pub fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    use rustls::pki_types::pem::PemObject;
    CertificateDer::pem_slice_iter(pem.as_bytes()).filter_map(Result::ok).collect()
}
