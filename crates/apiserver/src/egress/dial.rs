//! Opens a connection to a pod, a node or a Service.

use std::time::Duration;

use api::status::Status;
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;

use super::backend::{self, Backend, Server};
use crate::{node_client::kubelet::Duplex, state::ServerState, status::ApiError};

/// How long a server that is no pod may take to answer at all: Go's own number.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a pod may take to agree on TLS: Go's own number.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a port of a Service: to one of its pods, wherever that runs, or to who is named instead of pods.
///
/// # Errors
/// Where there is none that is ready, or it cannot be reached.
pub(crate) async fn service(
    shared: &ServerState,
    namespace: &str,
    name: &str,
    port: u16,
) -> Result<Box<dyn Duplex>, ApiError> {
    match backend::of_port(shared, namespace, name, port).await? {
        Server::Pod(backend) => connect(shared, &backend).await,
        Server::Elsewhere(host, port) => {
            let opened = timeout(DIAL_TIMEOUT, TcpStream::connect((host.as_str(), port))).await;
            let opened = opened.map_err(|_| unreachable(format_args!("dial tcp {host}:{port}: i/o timeout")))?;
            let opened = opened.map_err(|error| unreachable(format_args!("dial tcp {host}:{port}: {error}")))?;
            Ok(Box::new(opened))
        }
    }
}

pub(crate) async fn connect(shared: &ServerState, backend: &Backend) -> Result<Box<dyn Duplex>, ApiError> {
    let kubelets = shared.streams.kubelets()?;
    let opened = kubelets.port_forward(&backend.place, backend.port).await.map_err(unreachable)?;
    if !backend.tls {
        return Ok(opened);
    }
    let agreed =
        timeout(TLS_TIMEOUT, TlsConnector::from(unverified::client()).connect(backend.ip.into(), opened)).await;
    let agreed = agreed.map_err(|_| unreachable("net/http: TLS handshake timeout"))?;
    Ok(Box::new(agreed.map_err(|error| unreachable(format!("tls: {error}")))?))
}

/// 503: the pod could not be asked.
pub(crate) fn unreachable(why: impl std::fmt::Display) -> ApiError {
    Status::service_unavailable(format!("error trying to reach service: {why}")).into()
}
