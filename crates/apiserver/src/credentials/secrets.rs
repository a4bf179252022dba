//! The API server's keys and trust roots. Keys are never printed.

use std::fmt;

use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The API server's credentials and trust roots. `Debug` omits the keys.
pub struct Secrets {
    /// Serving certificate, leaf first.
    pub serving_chain: Vec<CertificateDer<'static>>,
    /// The serving certificate's private key.
    pub serving_key: PrivateKeyDer<'static>,
    /// Additional serving certificates, for names that the main one lacks.
    pub more_serving: Vec<SniCertificate>,
    /// Roots of client certificates (API client CA, node CA).
    pub client_roots: Vec<CertificateDer<'static>>,
    /// The CA of the serving certificate, in PEM. It is published for clients to pin.
    pub serving_ca_pem: String,
    /// Private key that signs ServiceAccount tokens, PKCS#8 PEM.
    pub token_key_pem: String,
    /// Additional keys whose tokens are also accepted.
    pub more_token_keys_pem: Vec<String>,
    /// The client root that is being rotated out.
    pub retiring_root: Option<CertificateDer<'static>>,
    /// Revoked client certificates.
    pub revoked: auth::certificate::Revoked,
    /// The client certificate for requests to extension API servers.
    pub front_proxy: Option<FrontProxy>,
}

/// A serving certificate that is selected by SNI.
pub struct SniCertificate {
    /// The DNS names that select it.
    pub names: Vec<String>,
    /// The certificate chain, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl fmt::Debug for SniCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SniCertificate").field(&self.names).finish()
    }
}

/// The front proxy credentials, with which this server forwards an authenticated user's request to an extension server.
pub struct FrontProxy {
    /// Certificate, leaf first.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
    /// The issuing CA in PEM, which is published for extension servers to trust.
    pub authority_pem: String,
}

impl FrontProxy {
    /// Parses a client certificate and its key. Returns `None` if there is no certificate.
    pub(crate) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Option<Self>, String> {
        use rustls::pki_types::pem::PemObject;

        if certificate.is_empty() {
            return Ok(None);
        }

        let chain = certificates(&String::from_utf8_lossy(certificate));
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| format!("client-key: {error}"))?;
        // Check now that the key belongs to the certificate.
        tls_compat::certified_key(chain.clone(), key.clone_key())
            .map_err(|error| format!("client-certificate: {error}"))?;
        Ok(Some(Self { chain, key, authority_pem: String::new() }))
    }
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
