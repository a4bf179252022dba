//! TLS to backends without certificate verification, as ingress-nginx does for `backend-protocol: HTTPS`. Pod
//! certificates are usually self-signed, and the traffic stays inside the cluster.

use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::body::Error;

/// Like [`connect_to`], and negotiates HTTP/2.
pub(super) async fn connect_http2(name: ServerName<'static>, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
        let mut config = Arc::unwrap_or_clone(tls_insecure::client());
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    });
    Ok(TlsConnector::from(CONFIG.clone()).connect(name, stream).await?)
}

/// Performs the TLS handshake with a backend.
pub(crate) async fn connect_to(name: ServerName<'static>, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(tls_insecure::client);
    Ok(TlsConnector::from(CONFIG.clone()).connect(name, stream).await?)
}
