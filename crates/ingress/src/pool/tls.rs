//! TLS to backends. By default their certificates are not verified, as in ingress-nginx: those of pods are usually
//! self-signed, and the traffic stays inside the cluster.

use std::io;
use std::sync::{Arc, LazyLock};

use http_client::{Stream, Tls, Trust};
use ingress_core::options::BackendTls;
use rustls::ClientConfig;
use rustls::sign::CertifiedKey;
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::alt_names::AltNameVerifier;
use crate::body::Error;

/// Like [`connect_to`], and negotiates HTTP/2.
pub(crate) async fn connect_http2<S: Stream>(name: ServerName<'static>, stream: S) -> Result<TlsStream<S>, Error> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
        let mut config = Arc::unwrap_or_clone(tls_compat::insecure::client());
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    });
    Ok(TlsConnector::from(CONFIG.clone()).connect(name, stream).await?)
}

/// Performs the TLS handshake with a backend.
pub(crate) async fn connect_to<S: Stream>(name: ServerName<'static>, stream: S) -> Result<TlsStream<S>, Error> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(tls_compat::insecure::client);
    Ok(TlsConnector::from(CONFIG.clone()).connect(name, stream).await?)
}

/// The TLS that a BackendTLSPolicy, a ServersTransport or a Middleware configures.
#[derive(Clone)]
pub(crate) struct ClientTls {
    pub(crate) settings: Arc<BackendTls>,
    /// The current content of the Secret that the settings name.
    pub(crate) identity: Option<Arc<CertifiedKey>>,
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        let address = |tls: &Self| tls.identity.as_ref().map(Arc::as_ptr);
        self.settings == other.settings && address(self) == address(other)
    }
}

impl ClientTls {
    /// Performs the handshake, and offers the ALPN `protocols`.
    pub(super) async fn connect(
        &self,
        default_name: &ServerName<'static>,
        protocols: &[&[u8]],
        stream: impl Stream,
    ) -> Result<Box<dyn Stream>, Error> {
        let settings = &self.settings;
        let trust = match (settings.verifies, settings.cas.as_str()) {
            (false, _) => Trust::Unverified,
            (true, "") => Trust::System,
            (true, cas) => Trust::only(cas.as_bytes())?,
        };
        let name = match settings.server_name.as_str() {
            "" => default_name.clone(),
            name => ServerName::try_from(name.to_owned()).map_err(|error| failed(io::Error::other(error)))?,
        };

        let tls = Tls { trust, server_name: None, identity: self.identity.clone() };
        let mut config = tls.config()?;
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        if !settings.alt_names.is_empty() {
            let verifier = AltNameVerifier::new(tls.trust.cas().unwrap_or_default(), settings.alt_names.clone());
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
        }

        Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(failed)?))
    }
}

/// The response to the client recognizes a failed handshake by this type.
fn failed(error: io::Error) -> http_client::Error {
    http_client::Error::Tls(error)
}
