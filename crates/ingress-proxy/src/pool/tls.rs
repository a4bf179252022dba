//! TLS to backends without certificate verification, as ingress-nginx does for `backend-protocol: HTTPS`. Pod
//! certificates are usually self-signed, and the traffic stays inside the cluster.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::body::Error;

/// Performs the TLS handshake with a backend.
pub(super) async fn connect(address: SocketAddr, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
    connect_to(ServerName::IpAddress(address.ip().into()), stream).await
}

pub(crate) async fn connect_to(name: ServerName<'static>, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
    static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(tls_insecure::client);
    Ok(TlsConnector::from(CONFIG.clone()).connect(name, stream).await?)
}
