//! The kubelet API server on port 10250, which serves logs, exec, port forwarding and resource usage.
//!
//! Direct requests are authenticated and authorized through the API server. Requests that arrive through the API
//! server's `nodes/proxy` were already authorized there, and use the connection between members instead of their own
//! TLS.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/kubelet-authn-authz/>.

mod files;
mod handlers;
mod journal;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver::http::body::ReplyBody;
use apiserver::http::connection::{Handler, Peer};
use apiserver::state::health::Health;
use apiserver::streams::Duplex;
use connection_budget::Share;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kubelet::stats_collector::StatsCollector;
use kubelet::{KubeletContext, Running};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use crate::context::Context;
use crate::context::pod_streams::NodeEndpoint;
use crate::secure_serving::auth::{Attributes, DelegatingAuthorizer};
use crate::secure_serving::{self, TIMEOUTS};

/// The limits of direct connections.
const SHARE: Share = Share::small("kubelet", 1024);

/// Maximum concurrent exec, port-forward and log streams.
const STREAMS: usize = 256;

/// Buffer size of the in-memory connection from the API server.
const BUFFER: usize = 64 << 10;

/// Timeout for connecting to a port of this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The kubelet API server.
pub(crate) struct KubeletServer {
    context: Arc<Context>,
    kubelet: Arc<KubeletContext>,
    stats: StatsCollector,
    authorizer: DelegatingAuthorizer,
    health: Health,
    stream_permits: Arc<Semaphore>,
}

/// Binds the port before it is advertised. If it is in use, for example by another kubelet, the node runs without it.
pub(crate) fn bind(address: SocketAddr) -> Option<TcpListener> {
    secure_serving::bind(address).inspect_err(|error| warn!(%error, %address, "cannot bind the kubelet API port; set kubeletListen to use another address")).ok()
}

/// Serves direct clients and the API server until `tasks` is dropped.
pub(crate) fn start(context: &Arc<Context>, kubelet: &Running, listener: Option<TcpListener>, tasks: &mut JoinSet<()>) {
    let port = Arc::new(KubeletServer {
        context: context.clone(),
        stats: StatsCollector::new(kubelet.context.clone()),
        authorizer: DelegatingAuthorizer::new(kubelet.context.api.clone(), context.clone()),
        kubelet: kubelet.context.clone(),
        health: Health::default(),
        stream_permits: Arc::new(Semaphore::new(STREAMS)),
    });
    context.streams.set_kubelet_server(&(port.clone() as Arc<dyn NodeEndpoint>));
    tasks.spawn(async move {
        match listener {
            Some(listener) => secure_serving::serve("kubelet API", port.context.clone(), port, listener, SHARE).await,
            // Keep the server alive for requests that come through the API server.
            None => std::future::pending().await,
        }
    });
}

impl NodeEndpoint for KubeletServer {
    fn connect(self: Arc<Self>, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(self.open(port))
    }
}

impl KubeletServer {
    /// Connects to a port of this machine. Port 0 means the kubelet API itself, for a client that is already
    /// authorized.
    pub(crate) async fn open(self: Arc<Self>, port: u16) -> io::Result<Box<dyn Duplex>> {
        if port != 0 {
            let address = self.context.config.addresses().first().map(|address| SocketAddr::new(address.ip(), port));
            let address = address.ok_or_else(|| io::Error::other("the node has no address"))?;
            return Ok(Box::new(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??));
        }
        let (ours, theirs) = tokio::io::duplex(BUFFER);
        tokio::spawn(async move {
            let handler = service_fn(move |request| {
                let port = self.clone();
                async move { Ok::<_, Infallible>(handlers::handle(&port, request).await) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(TIMEOUTS.header);
            // Ignore errors such as a client disconnecting.
            drop(http.serve_connection(TokioIo::new(ours), handler).with_upgrades().await);
        });
        Ok(Box::new(theirs))
    }
}

impl Handler for KubeletServer {
    type Session = Peer;

    fn connected(&self, peer: Peer) -> Peer {
        peer
    }

    fn handle(self: Arc<Self>, peer: Arc<Peer>, request: Request<Incoming>) -> BoxFuture<'static, Response<ReplyBody>> {
        Box::pin(async move {
            let required = Attributes::of_kubelet_path(request.uri().path());
            match self.authorizer.authorize(&request, &required, &peer).await {
                Ok(()) => handlers::handle(&self, request).await,
                Err(rejection) => rejection,
            }
        })
    }

    fn on_panic(&self) -> Response<ReplyBody> {
        secure_serving::text(StatusCode::INTERNAL_SERVER_ERROR, "this request caused a panic".to_owned())
    }
}
