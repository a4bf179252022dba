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
use container_runtime::ContainerRuntime;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kubelet::context::KubeletPaths;
use kubelet::node::node_info::SharedNodeInfo;
use kubelet::pods::pod_manager::PodManager;
use kubelet::runtime::runtime_cache::RuntimeCache;
use kubelet::stats_collector::StatsCollector;
use kubelet::{KubeletContext, Membership};
use kubelet_core::stats::ProbeCounters;
use node_base::handles::LocalNode;
use node_base::handles::pod_streams::NodeEndpoint;
use parking_lot::Mutex;
use pki::certificate::Certificates;
use pki::secure_serving::auth::{Attributes, DelegatingAuthorizer};
use pki::secure_serving::{self, TIMEOUTS};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tracing::warn;

use super::streams::NodeStreams;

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
    node: LocalNode,
    node_streams: NodeStreams,
    certificates: Certificates,
    /// The socket stays bound while the actor restarts.
    listener: Option<std::net::TcpListener>,
    authorizer: DelegatingAuthorizer,
    health: Health,
    stream_permits: Arc<Semaphore>,

    // The parts of the kubelet that the API reports on.
    stats: StatsCollector,
    pods: Arc<PodManager>,
    runtime: Arc<dyn ContainerRuntime>,
    cache: Arc<RuntimeCache>,
    probes: Arc<Mutex<ProbeCounters>>,
    node_info: SharedNodeInfo,
    membership: watch::Receiver<Option<Arc<Membership>>>,
    paths: KubeletPaths,
    port: Option<u16>,
}

/// Binds the port before it is advertised. If it is in use, for example by another kubelet, the node runs without it.
pub(crate) fn bind(address: SocketAddr) -> Option<std::net::TcpListener> {
    match secure_serving::bind(address).and_then(TcpListener::into_std) {
        Ok(listener) => Some(listener),
        Err(error) => {
            warn!(%error, %address, "cannot bind the kubelet API port; set kubeletListen to use another address");
            None
        }
    }
}

pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) node_streams: NodeStreams,
    pub(crate) certificates: Certificates,
}

impl NodeEndpoint for KubeletServer {
    fn connect(self: Arc<Self>, port: u16) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(self.open(port))
    }
}

impl KubeletServer {
    /// Creates the server. It handles the API server's requests until it is dropped.
    pub(crate) fn new(
        handles: Handles,
        kubelet: &Arc<KubeletContext>,
        listener: Option<std::net::TcpListener>,
    ) -> Arc<Self> {
        let Handles { node, node_streams, certificates } = handles;
        let server = Arc::new(Self {
            authorizer: DelegatingAuthorizer::new(kubelet.api.clone(), node.clone(), certificates.clone()),
            health: Health::default(),
            stream_permits: Arc::new(Semaphore::new(STREAMS)),
            node,
            node_streams,
            certificates,
            listener,
            stats: StatsCollector::new(kubelet.clone()),
            pods: kubelet.pods.manager.clone(),
            runtime: kubelet.runtime.client.clone(),
            cache: kubelet.runtime.cache.clone(),
            probes: kubelet.counters.probes.clone(),
            node_info: kubelet.node.info.clone(),
            membership: kubelet.node.membership.clone(),
            paths: kubelet.paths.clone(),
            port: kubelet.node.port,
        });

        server.node_streams.streams.set_kubelet_server(&(server.clone() as Arc<dyn NodeEndpoint>));
        server
    }

    /// Serves direct clients. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        const RETRY_DELAY: Duration = Duration::from_secs(5);

        while let Some(listener) = &self.listener {
            match listener.try_clone().and_then(TcpListener::from_std) {
                Ok(listener) => {
                    secure_serving::serve("kubelet API", self.certificates.clone(), self.clone(), listener, SHARE).await
                }
                Err(error) => warn!(%error, "cannot accept connections on the kubelet API port; retrying"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }

        // Keep the server alive for requests that come through the API server.
        std::future::pending().await
    }

    /// Connects to a port of this machine. Port 0 means the kubelet API itself, for a client that is already
    /// authorized.
    pub(crate) async fn open(self: Arc<Self>, port: u16) -> io::Result<Box<dyn Duplex>> {
        if port != 0 {
            let address = self.node.config.addresses().first().map(|address| SocketAddr::new(address.ip(), port));
            let address = address.ok_or_else(|| io::Error::other("the node has no address"))?;
            return Ok(Box::new(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??));
        }

        let (server_end, client_end) = tokio::io::duplex(BUFFER);
        tokio::spawn(async move {
            let handler = service_fn(move |request| {
                let server = self.clone();
                async move { Ok::<_, Infallible>(handlers::handle(&server, request).await) }
            });

            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(TIMEOUTS.header);
            // Ignore errors such as a client disconnecting.
            drop(http.serve_connection(TokioIo::new(server_end), handler).with_upgrades().await);
        });
        Ok(Box::new(client_end))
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
