//! An HTTPS client that trusts the cluster's CA but sends no credentials, which kubectl cannot do.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::access::ca_certificate;
use crate::http::{Reply, exchange};

/// The timeout for each read and write.
const LIMIT: Duration = Duration::from_secs(30);

/// Sends one unauthenticated request. The server is verified against the CA in `kubeconfig`.
///
/// # Errors
/// Fails if the connection fails, the server's certificate is not from the cluster's CA, or the response is not HTTP.
pub fn anonymous(kubeconfig: &str, to: SocketAddr, method: &str, path: &str, body: &[u8]) -> Result<Reply> {
    let mut roots = RootCertStore::empty();
    roots.add(ca_certificate(kubeconfig)?)?;
    let provider = Arc::new(tls_compat::ring_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let connection = ClientConnection::new(Arc::new(config), to.ip().into())?;
    let stream = TcpStream::connect_timeout(&to, LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.set_write_timeout(Some(LIMIT))?;
    exchange(&mut StreamOwned::new(connection, stream), to, method, path, body)
}
