//! Server-side TLS: versions 1.2 and 1.3, HTTP/2 or HTTP/1.1, and optional client certificates.

use std::sync::Arc;

use auth::certificate::key_id;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, ResolvesServerCert, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
pub use tls_compat::ServerConfigs;

use super::sni::SniResolver;
use crate::credentials::secrets::Secrets;

/// ALPN protocols, preferred first.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// An error building a TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The client root at this index is not a certificate.
    #[error("client root {0} is not a certificate")]
    Root(usize, #[source] rustls::Error),
    /// There is no usable root for verifying clients.
    #[error("the roots of client certificates are not usable")]
    Roots(#[from] VerifierBuilderError),
    /// The serving certificate is unusable, for example because it does not match the key.
    #[error("the serving certificate is not usable")]
    Serving(#[from] rustls::Error),
}

/// Builds the server configuration from the secrets.
///
/// # Errors
/// See [`TlsError`].
pub fn server_config(secrets: &Secrets) -> Result<ServerConfigs, TlsError> {
    let clients = match secrets.client_roots.is_empty() {
        true => Arc::new(NoClientAuth),
        false => signed_by(&secrets.client_roots)?,
    };
    config_with_resolver(Arc::new(SniResolver::of(secrets)?), clients)
}

/// Builds a server configuration from a certificate chain (leaf first) and its key.
///
/// # Errors
/// See [`TlsError`].
pub fn config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfigs, TlsError> {
    let only = CertifiedKey::from_der(chain, key, &tls_compat::ring_provider())?;
    config_with_resolver(Arc::new(SingleCertAndKey::from(only)), clients)
}

fn config_with_resolver(
    resolver: Arc<dyn ResolvesServerCert>,
    clients: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfigs, TlsError> {
    ServerConfigs::new(move |provider| {
        let builder = ServerConfig::builder_with_details(provider, clock::for_tls());
        let builder = builder.with_safe_default_protocol_versions()?.with_client_cert_verifier(clients.clone());

        let mut config = builder.with_cert_resolver(resolver.clone());
        config.alpn_protocols = ALPN.iter().map(|p| p.to_vec()).collect();
        Ok(config)
    })
}

/// Returns a verifier that accepts certificates issued by these roots, and clients without a certificate.
///
/// # Errors
/// See [`TlsError`].
pub fn signed_by(client_roots: &[CertificateDer<'static>]) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let roots = roots(client_roots)?;
    let provider = tls_compat::ring_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.into()).allow_unauthenticated();
    Ok(verifier.build()?)
}

/// Returns the key identifier of the root that signed a client's chain.
pub(crate) fn signer_of(chain: &[CertificateDer<'_>], client_roots: &[CertificateDer<'static>]) -> Option<Vec<u8>> {
    let (leaf, intermediates) = chain.split_first()?;
    let now = clock::for_tls().current_time()?;

    let signer = client_roots.iter().find(|root| {
        let verifier = signed_by(std::slice::from_ref(*root));
        verifier.is_ok_and(|verifier| verifier.verify_client_cert(leaf, intermediates, now).is_ok())
    });
    signer.map(|root| key_id(root))
}

/// Returns a verifier that accepts no certificate, or any certificate whose key the client holds. The caller must
/// authenticate it later.
#[must_use]
pub fn accept_any_client() -> Arc<dyn ClientCertVerifier> {
    tls_compat::accept_any_client(&tls_compat::ring_provider())
}

fn roots(certificates: &[CertificateDer<'static>]) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for (i, certificate) in certificates.iter().enumerate() {
        store.add(certificate.clone()).map_err(|e| TlsError::Root(i, e))?;
    }
    Ok(store)
}
