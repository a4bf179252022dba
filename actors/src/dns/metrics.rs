//! Serves the DNS server's metrics while their Service exists. As in CoreDNS, the port has no TLS or authentication.

use std::net::Ipv6Addr;

use controllers::metrics_services::{DNS, NAMESPACE};
use dataplane::proxy::plain_http;
use dataplane::state::DataPlaneState;
use http::{HeaderValue, Response, StatusCode, header};
use ingress::bind_shared;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use tokio::task::JoinSet;
use tracing::warn;

/// The metrics port. It closes when this is dropped.
#[derive(Default)]
pub(super) struct MetricsPort {
    server: JoinSet<()>,
    /// Whether the failure to bind has been logged.
    unavailable: bool,
}

impl MetricsPort {
    /// Opens or closes the port.
    pub(super) fn sync(&mut self, state: &DataPlaneState, server: &::dns::Server) {
        let service = ObjectRef { kind: ObjectKind::Service, namespace: NAMESPACE.into(), name: DNS.service.into() };
        if !state.contains(&service) {
            *self = Self::default();
            return;
        }
        if !self.server.is_empty() {
            return;
        }

        match bind_shared((Ipv6Addr::UNSPECIFIED, DNS.port).into(), None) {
            Ok(listener) => {
                let metrics = server.metrics();
                self.server.spawn(plain_http::serve(listener, move |path| respond(&metrics, path)));
            }
            Err(_) if self.unavailable => {}
            Err(error) => {
                warn!(%error, port = DNS.port, "cannot bind the DNS metrics port");
                self.unavailable = true;
            }
        }
    }
}

fn respond(metrics: &::dns::Metrics, path: &str) -> Response<String> {
    let (status, body) = match path {
        "/metrics" => (StatusCode::OK, metrics.render()),
        _ => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    };

    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
    response
}
