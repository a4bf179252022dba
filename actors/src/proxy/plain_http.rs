//! A minimal HTTP server for the data plane's health checks and metrics.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Maximum concurrent connections per port.
const CONNECTIONS_MAX: usize = 64;

/// Timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after a failed `accept`, such as when the process has no file descriptors left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves until the future is dropped. `respond` receives the request's path.
pub(crate) async fn serve(
    listener: TcpListener,
    respond: impl Fn(&str) -> Response<String> + Clone + Send + Sync + 'static,
) {
    let (mut connections, permits) = (JoinSet::new(), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let respond = respond.clone();
        connections.spawn(async move {
            let handler = service_fn(|request| {
                let response = respond(request.uri().path());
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
