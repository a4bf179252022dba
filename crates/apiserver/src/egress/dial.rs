//! Opens a connection to a pod, a node or a Service.

use std::time::Duration;

use api::status::Status;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::backend::{self, Backend, Server};
use crate::node_client::kubelet::Duplex;
use crate::state::ServerState;
use crate::status::ApiError;

/// Connect timeout for a backend that is not a pod, as in Go.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the TLS handshake with a pod, as in Go.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a Service port, through one of its pods on any node or through an external endpoint.
///
/// # Errors
/// Fails if there is no ready endpoint or it is unreachable.
pub(crate) async fn service(
    shared: &ServerState,
    namespace: &str,
    name: &str,
    port: u16,
) -> Result<Box<dyn Duplex>, ApiError> {
    match backend::of_port(shared, namespace, name, port).await? {
        Server::Pod(backend) => connect(shared, &backend).await,
        Server::External(host, port) => {
            let opened = timeout(DIAL_TIMEOUT, TcpStream::connect((host.as_str(), port))).await;
            let opened = opened.map_err(|_| unreachable(format_args!("dial tcp {host}:{port}: i/o timeout")))?;
            let opened = opened.map_err(|error| unreachable(format_args!("dial tcp {host}:{port}: {error}")))?;
            Ok(Box::new(opened))
        }
    }
}

pub(crate) async fn connect(shared: &ServerState, backend: &Backend) -> Result<Box<dyn Duplex>, ApiError> {
    let kubelets = shared.streams.kubelets()?;
    let opened = kubelets.port_forward(&backend.destination, backend.port).await.map_err(unreachable)?;
    if !backend.tls {
        return Ok(opened);
    }
    let handshake =
        timeout(TLS_TIMEOUT, TlsConnector::from(tls_insecure::client()).connect(backend.ip.into(), opened)).await;
    let handshake = handshake.map_err(|_| unreachable("net/http: TLS handshake timeout"))?;
    Ok(Box::new(handshake.map_err(|error| unreachable(format!("tls: {error}")))?))
}

/// Returns the 503 error for an unreachable backend.
pub(crate) fn unreachable(why: impl std::fmt::Display) -> ApiError {
    Status::service_unavailable(format!("error trying to reach service: {why}")).into()
}
