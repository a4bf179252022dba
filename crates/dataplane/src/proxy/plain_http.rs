//! A minimal HTTP server for the data plane's health checks and metrics.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use connection_budget::{Budget, Cost, Share};
use http::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// All ports share one budget, because each Service can add a port.
static BUDGET: LazyLock<Budget> = LazyLock::new(|| Budget::new(Share::small("health", 1024)));

/// Maximum size of a request head, and of buffered output.
const BUFFER_BYTES: usize = 16 << 10;

/// The read buffer, which grows by doubling, and the write buffer.
const BUFFERS: Cost = Cost::memory(3 * BUFFER_BYTES);

/// Timeout for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until the future is dropped. `respond` receives the request's path.
pub async fn serve(listener: TcpListener, respond: impl Fn(&str) -> Response<String> + Clone + Send + Sync + 'static) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _, permit) = BUDGET.accept(&listener).await;
        let respond = respond.clone();

        connections.spawn(async move {
            let handler = service_fn(|request| {
                let response = respond(request.uri().path());
                async move { Ok::<_, Infallible>(response) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(BUFFER_BYTES);

            let _buffers = permit.charge(BUFFERS);
            let connection = pin!(http.serve_connection(TokioIo::new(stream), handler));
            // Ignore errors such as a client disconnecting.
            drop(permit.until_shed(connection).await);
        });

        while connections.try_join_next().is_some() {}
    }
}
