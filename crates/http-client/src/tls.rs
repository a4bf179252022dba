//! Verifies servers and presents client certificates.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tls_compat::BundleVerifier;
use tokio_rustls::TlsConnector;
use tracing::warn;

use crate::{Error, Stream};

/// Loaded at the first handshake that needs them. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace the default locations.
static SYSTEM_CAS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let loaded = rustls_native_certs::load_native_certs();
    for error in loaded.errors {
        warn!(%error, "failed to load a system CA certificate");
    }

    loaded.certs
});

/// The CAs that may sign a server's certificate.
#[derive(Clone, Debug, Default)]
pub enum Trust {
    /// The system's CAs.
    #[default]
    System,
    /// The system's CAs and these.
    SystemAnd(Vec<CertificateDer<'static>>),
    /// These CAs, but not the system's.
    Only(Vec<CertificateDer<'static>>),
    /// Any certificate is accepted.
    Unverified,
}

impl Trust {
    /// Trusts the system's CAs and a PEM bundle, which may be empty.
    ///
    /// # Errors
    /// Fails if the bundle is malformed.
    pub fn system_and(bundle: &[u8]) -> Result<Self, pem::Error> {
        CertificateDer::pem_slice_iter(bundle).collect::<Result<_, _>>().map(Self::SystemAnd)
    }

    /// Trusts only a PEM bundle.
    ///
    /// # Errors
    /// Fails if the bundle is malformed.
    pub fn only(bundle: &[u8]) -> Result<Self, pem::Error> {
        CertificateDer::pem_slice_iter(bundle).collect::<Result<_, _>>().map(Self::Only)
    }

    /// Returns the trusted certificates, or `None` if any is accepted.
    #[must_use]
    pub fn cas(&self) -> Option<Vec<CertificateDer<'static>>> {
        let system = || SYSTEM_CAS.iter().map(|ca| CertificateDer::from_slice(ca));

        match self {
            Self::System => Some(system().collect()),
            Self::SystemAnd(private) => Some(system().chain(private.iter().cloned()).collect()),
            Self::Only(private) => Some(private.clone()),
            Self::Unverified => None,
        }
    }
}

/// A client's TLS settings.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// How the server is verified.
    pub trust: Trust,
    /// The client certificate, if the server asks for one.
    pub identity: Option<Arc<CertifiedKey>>,
    /// The name to send and verify instead of the URL's host.
    pub server_name: Option<String>,
}

impl From<Trust> for Tls {
    fn from(trust: Trust) -> Self {
        Self { trust, ..Self::default() }
    }
}

impl Tls {
    /// Starts TLS on a connection to `host`.
    ///
    /// # Errors
    /// Fails if the server is not trusted or the connection breaks.
    pub async fn handshake(&self, host: &str, stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, Error> {
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|error| Error::Tls(io::Error::other(error)))?;
        let config = self.config().map_err(|error| Error::Tls(io::Error::other(error)))?;

        let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(Error::Tls)?;
        Ok(Box::new(stream))
    }

    /// Returns the settings for an HTTPS proxy. It is always verified, because it receives the proxy password.
    pub(crate) fn for_proxy(&self) -> Self {
        match &self.trust {
            Trust::SystemAnd(private) | Trust::Only(private) => Trust::SystemAnd(private.clone()).into(),
            Trust::System | Trust::Unverified => Self::default(),
        }
    }

    /// Returns the configuration for a caller that performs the handshake itself.
    ///
    /// # Errors
    /// Fails if the provider supports no protocol version.
    pub fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let builder = match self.trust.cas() {
            None => tls_compat::insecure::builder(),
            Some(cas) => ClientConfig::builder_with_details(tls_compat::provider(), clock::for_tls())
                .with_safe_default_protocol_versions()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(BundleVerifier::new(cas))),
        };

        Ok(match self.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        })
    }
}
