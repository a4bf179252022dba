//! Serves the health checks that external load balancers use: kube-proxy's `/healthz`, which tells whether this node
//! routes Services, and each `healthCheckNodePort`, which tells whether it has endpoints of one Service.
//!
//! See <https://kubernetes.io/docs/reference/networking/virtual-ips/#external-traffic-policy>.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use api_json::{Value, json};
use http::{HeaderValue, Response, StatusCode};
use ingress::bind_shared;
use jiff::{SignedDuration, Timestamp};
use net_pod::services::ObjectKey;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tracing::warn;

use super::plain_http;

/// kube-proxy's health port.
const HEALTH_PORT: u16 = 10256;

/// kube-proxy's status port, on loopback only.
const STATUS_PORT: u16 = 10249;

/// The proxy is unhealthy if its rules have not been in sync for this long. They are verified every 10 s.
const SYNC_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The health check servers. They stop when this is dropped.
#[derive(Default)]
pub struct HealthChecks {
    state: Arc<Mutex<ProxyState>>,
    servers: Mutex<BTreeMap<u16, JoinSet<()>>>,
    /// Ports whose failure to bind has been logged.
    unavailable: Mutex<BTreeSet<u16>>,
}

/// The result of the last successful sync.
#[derive(Default)]
struct ProxyState {
    synced_at: Timestamp,
    /// The Service of each health check node port, and its number of local endpoints.
    node_ports: BTreeMap<u16, (ObjectKey, usize)>,
}

impl HealthChecks {
    /// Records that the kernel's rules are in sync, and serves exactly the given node ports and the proxy's own.
    pub fn synced(&self, node_ports: BTreeMap<u16, (ObjectKey, usize)>) {
        let ports: BTreeSet<u16> = node_ports.keys().copied().chain([HEALTH_PORT, STATUS_PORT]).collect();
        *self.state.lock() = ProxyState { synced_at: clock::now(), node_ports };

        let mut servers = self.servers.lock();
        servers.retain(|port, _| ports.contains(port));

        let mut unavailable = self.unavailable.lock();
        let logged = std::mem::take(&mut *unavailable);
        let missing: Vec<u16> = ports.into_iter().filter(|port| !servers.contains_key(port)).collect();
        for port in missing {
            match bind_shared(listen_address(port), None) {
                Ok(listener) => _ = servers.entry(port).or_default().spawn(accept(listener, port, self.state.clone())),
                Err(error) => {
                    if !logged.contains(&port) {
                        warn!(%error, port, "cannot bind a health check port; load balancers that use it skip this node");
                    }
                    unavailable.insert(port);
                }
            }
        }
    }
}

fn listen_address(port: u16) -> SocketAddr {
    match port {
        STATUS_PORT => (Ipv4Addr::LOCALHOST, port).into(),
        _ => (Ipv6Addr::UNSPECIFIED, port).into(),
    }
}

async fn accept(listener: TcpListener, port: u16, state: Arc<Mutex<ProxyState>>) {
    plain_http::serve(listener, move |path| state.lock().respond(port, path, clock::now())).await;
}

impl ProxyState {
    /// Builds the response for a request to `port`. A Service's node port ignores the path.
    fn respond(&self, port: u16, path: &str, now: Timestamp) -> Response<String> {
        let healthy = now.duration_since(self.synced_at) < SYNC_TIMEOUT;

        if let Some((service, endpoints)) = self.node_ports.get(&port) {
            let body = json!({
                "service": { "namespace": service.namespace, "name": service.name },
                "localEndpoints": endpoints,
                "serviceProxyHealthy": healthy,
            });
            let mut response = health_response(healthy && *endpoints > 0, &body);
            response.headers_mut().insert("x-load-balancing-endpoint-weight", (*endpoints).into());
            return response;
        }

        match (port, path) {
            (HEALTH_PORT, "/healthz" | "/livez") => {
                let body = json!({
                    "lastUpdated": self.synced_at.to_string(),
                    "currentTime": now.to_string(),
                    "healthy": healthy,
                });
                health_response(healthy, &body)
            }
            (STATUS_PORT, "/proxyMode") => response(StatusCode::OK, "text/plain", "nftables".into()),
            _ => response(StatusCode::NOT_FOUND, "text/plain", "404 page not found\n".into()),
        }
    }
}

fn health_response(healthy: bool, body: &Value) -> Response<String> {
    let status = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response(status, "application/json", body.to_string())
}

fn response(status: StatusCode, media_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert("content-type", HeaderValue::from_static(media_type));
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[test]
    fn health_depends_on_the_last_sync_and_local_endpoints() {
        let service = |endpoints| (ObjectKey::new("n", "web"), endpoints);
        let node_ports = BTreeMap::from([(31000, service(2)), (31001, service(0))]);
        let state = ProxyState { synced_at: Timestamp::UNIX_EPOCH, node_ports };
        let rows = [
            (HEALTH_PORT, "/healthz", 10, 200, r#""lastUpdated":"1970-01-01T00:00:00Z""#),
            (HEALTH_PORT, "/livez", 10, 200, r#""healthy":true"#),
            (HEALTH_PORT, "/healthz", 60, 503, r#""healthy":false"#),
            (HEALTH_PORT, "/proxyMode", 10, 404, "not found"),
            (STATUS_PORT, "/proxyMode", 10, 200, "nftables"),
            (31000, "/", 10, 200, r#""localEndpoints":2"#),
            (31000, "/any", 60, 503, r#""serviceProxyHealthy":false"#),
            (31001, "/", 10, 503, r#""localEndpoints":0"#),
        ];
        for (port, path, seconds, status, text) in rows {
            let response = state.respond(port, path, Timestamp::from_second(seconds).unwrap());
            assert_eq!(response.status(), status, "{port}{path} after {seconds} s");
            assert!(response.body().contains(text), "{port}{path}: {}", response.body());
        }
    }

    async fn get(port: u16) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    #[tokio::test]
    async fn serves_a_node_port_while_its_service_exists() {
        let free = TcpListener::bind("[::]:0").await.unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let checks = HealthChecks::default();
        let node_ports = |count| BTreeMap::from([(port, (ObjectKey::new("n", "web"), count))]);
        checks.synced(node_ports(0));
        assert!(get(port).await.unwrap().starts_with("HTTP/1.0 503"));
        checks.synced(node_ports(2));
        assert!(get(port).await.unwrap().starts_with("HTTP/1.0 200"));
        checks.synced(BTreeMap::new());
        tokio::task::yield_now().await;
        assert!(get(port).await.is_err());
    }
}
