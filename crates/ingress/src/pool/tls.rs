//! TLS to backends. By default their certificates are not verified, as in ingress-nginx: those of pods are usually
//! self-signed, and the traffic stays inside the cluster.

use std::sync::{Arc, LazyLock};

use http_client::{Stream, Tls, Trust};
use ingress_core::options::BackendTls;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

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

/// Performs the handshake that a ServersTransport or a Middleware configures.
pub(super) async fn connect_with(
    settings: &BackendTls,
    default_name: &ServerName<'_>,
    stream: impl Stream,
) -> Result<Box<dyn Stream>, Error> {
    let trust = match (settings.verifies, settings.cas.as_str()) {
        (false, _) => Trust::Unverified,
        (true, "") => Trust::System,
        (true, cas) => Trust::only(cas.as_bytes())?,
    };
    let server_name = Some(settings.server_name.clone()).filter(|name| !name.is_empty());

    Ok(Tls { trust, server_name, identity: None }.handshake(&default_name.to_str(), Box::new(stream)).await?)
}
