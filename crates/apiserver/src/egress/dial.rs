//! Opens a connection to a pod, a node or a Service.

use std::io;
use std::time::Duration;

use api::status::Status;
use futures::future::BoxFuture;
use http_client::{Dialer, Stream, Tls, Trust, connect_tcp};
use tokio::time::timeout;

use super::ServicePort;
use super::backend::{self, Backend, Server};
use crate::state::ServerState;
use crate::status::ApiError;

/// Connect timeout for a backend that is not a pod, as in Go.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for the TLS handshake with a pod, as in Go.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a Service port, through one of its pods on any node or through an external endpoint.
pub(super) struct ServiceDialer<'a> {
    pub(super) shared: &'a ServerState,
    pub(super) service: &'a ServicePort,
}

impl Dialer for ServiceDialer<'_> {
    fn dial(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async { self.connect_endpoint().await.map_err(|error| io::Error::other(error.to_string())) })
    }
}

impl ServiceDialer<'_> {
    async fn connect_endpoint(&self) -> Result<Box<dyn Stream>, ApiError> {
        let ServicePort { namespace, name, port } = self.service;

        match backend::of_port(self.shared, namespace, name, *port).await? {
            Server::Pod(backend) => connect(self.shared, &backend).await,
            Server::External(host, port) => {
                Ok(Box::new(connect_tcp(&host, port, DIAL_TIMEOUT).await.map_err(unreachable)?))
            }
        }
    }
}

pub(crate) async fn connect(shared: &ServerState, backend: &Backend) -> Result<Box<dyn Stream>, ApiError> {
    let kubelets = shared.streams.kubelets()?;
    let stream = Box::new(kubelets.connect(&backend.destination, backend.port).await.map_err(unreachable)?);
    if !backend.tls {
        return Ok(stream);
    }

    // No known CA signs the certificates of pods.
    let tls = Tls::from(Trust::Unverified);
    let handshake = timeout(TLS_TIMEOUT, tls.handshake(&backend.ip.to_string(), stream)).await;
    handshake.map_err(|_| unreachable("net/http: TLS handshake timeout"))?.map_err(unreachable)
}

/// Returns the 503 error for an unreachable backend.
pub(crate) fn unreachable(why: impl std::fmt::Display) -> ApiError {
    Status::service_unavailable(format!("error trying to reach service: {why}")).into()
}
