//! Serves `healthCheckNodePort`, which tells load balancers whether this node has endpoints of a Service.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/service-resources/service-v1/>.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::{Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use net_pod::services::ObjectKey;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tracing::warn;

/// Maximum concurrent connections per Service.
const CONNECTIONS_MAX: usize = 64;

/// Timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The health check servers by port. They stop when this is dropped.
#[derive(Default)]
pub(crate) struct HealthChecks(Mutex<BTreeMap<u16, Check>>);

struct Check {
    service: ObjectKey,
    endpoints: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl HealthChecks {
    /// Serves exactly the given ports, each with its Service and number of local endpoints.
    pub(crate) async fn serve(&self, desired: BTreeMap<u16, (ObjectKey, usize)>) {
        self.0.lock().retain(|port, check| desired.get(port).is_some_and(|(service, _)| *service == check.service));
        for (port, (service, endpoints)) in desired {
            if let Some(check) = self.0.lock().get(&port) {
                check.endpoints.store(endpoints, Ordering::Relaxed);
                continue;
            }
            match TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await {
                Ok(listener) => drop(self.0.lock().insert(port, Check::start(listener, service, endpoints))),
                Err(error) => warn!(%error, port, %service, "failed to bind a Service's health check node port"),
            }
        }
    }
}

impl Check {
    fn start(listener: TcpListener, service: ObjectKey, endpoints: usize) -> Self {
        let endpoints = Arc::new(AtomicUsize::new(endpoints));
        let mut task = JoinSet::new();
        task.spawn(accept(listener, service.clone(), endpoints.clone()));
        Self { service, endpoints, _task: task }
    }
}

async fn accept(listener: TcpListener, service: ObjectKey, endpoints: Arc<AtomicUsize>) {
    let (mut connections, permits) = (JoinSet::new(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let (service, endpoints) = (service.clone(), endpoints.clone());
        connections.spawn(async move {
            let handler = service_fn(|_| {
                let response = health_response(&service, endpoints.load(Ordering::Relaxed));
                async move { Ok::<_, Infallible>(response) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
            // Ignore errors such as a client disconnecting.
            drop(http.serve_connection(TokioIo::new(stream), handler).await);
            drop(permit);
        });
        while connections.try_join_next().is_some() {}
    }
}

fn health_response(service: &ObjectKey, endpoints: usize) -> Response<String> {
    let body = json!({
        "service": { "namespace": service.namespace, "name": service.name },
        "localEndpoints": endpoints, "serviceProxyHealthy": true,
    });
    let mut response = Response::new(body.to_string());
    *response.status_mut() = if endpoints > 0 { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = response.headers_mut();
    headers.insert("content-type", http::HeaderValue::from_static("application/json"));
    headers.insert("x-content-type-options", http::HeaderValue::from_static("nosniff"));
    headers.insert("x-load-balancing-endpoint-weight", endpoints.into());
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    async fn get(port: u16) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    #[tokio::test]
    async fn reports_whether_node_has_endpoints() {
        let free = TcpListener::bind("[::]:0").await.unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let checks = HealthChecks::default();
        let response = |count| BTreeMap::from([(port, (ObjectKey::new("n", "web"), count))]);
        checks.serve(response(0)).await;
        assert!(get(port).await.unwrap().starts_with("HTTP/1.0 503"));
        checks.serve(response(2)).await;
        let health_response = get(port).await.unwrap();
        assert!(
            health_response.starts_with("HTTP/1.0 200") && health_response.contains(r#""localEndpoints":2"#),
            "{health_response}"
        );
        checks.serve(BTreeMap::new()).await;
        tokio::task::yield_now().await;
        assert!(get(port).await.is_err());
    }
}
