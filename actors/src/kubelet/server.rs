//! The kubelet API server on port 10250, which serves logs, exec, port forwarding and resource usage.
//!
//! Direct requests are authenticated and authorized through the API server. Requests that arrive through the API
//! server's `nodes/proxy` were already authorized there, and use the connection between members instead of their own
//! TLS.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/kubelet-authn-authz/>.

mod auth;
mod files;
mod handlers;
mod journal;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use apiserver::http::body::ReplyBody;
use apiserver::http::connection::{Handler, Peer, Timeouts};
use apiserver::http::listener::Acceptor;
use apiserver::http::tls;
use apiserver::streams::Duplex;
use auth::KubeletAuthorizer;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kubelet::stats_collector::StatsCollector;
use kubelet::{KubeletContext, Running};
use supervisor::Error;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::context::Context;
use crate::context::pod_streams::NodeEndpoint;
use crate::pki::certificate;
use crate::pki::secrets::CERTIFICATE_VALIDITY;

/// Maximum concurrent connections.
const CONNECTIONS: usize = 256;

/// Maximum concurrent exec, port-forward and log streams.
const STREAMS: usize = 256;

/// Buffer size of the in-memory connection from the API server.
const BUFFER: usize = 64 << 10;

/// Timeout for connecting to a port of this machine.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before requesting a certificate from a voter again.
const CERTIFICATE_RETRY_DELAY: Duration = Duration::from_secs(5);

const TIMEOUTS: Timeouts = Timeouts { handshake: Duration::from_secs(10), header: Duration::from_secs(30) };

/// The kubelet API server.
pub(crate) struct KubeletServer {
    context: Arc<Context>,
    kubelet: Arc<KubeletContext>,
    stats: StatsCollector,
    authorizer: KubeletAuthorizer,
    stream_permits: Arc<Semaphore>,
}

/// Binds the port before it is advertised. If it is in use, for example by another kubelet, the node runs without it.
pub(crate) fn bind(address: SocketAddr) -> Option<TcpListener> {
    let bound = std::net::TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    bound.inspect_err(|error| warn!(%error, %address, "cannot bind the kubelet API port; set kubeletListen to use another address")).ok()
}

/// Serves direct clients and the API server until `tasks` is dropped.
pub(crate) fn start(context: &Arc<Context>, kubelet: &Running, listener: Option<TcpListener>, tasks: &mut JoinSet<()>) {
    let port = Arc::new(KubeletServer {
        context: context.clone(),
        stats: StatsCollector::new(kubelet.context.clone()),
        authorizer: KubeletAuthorizer::new(kubelet.context.api.clone(), context.clone()),
        kubelet: kubelet.context.clone(),
        stream_permits: Arc::new(Semaphore::new(STREAMS)),
    });
    context.streams.set_kubelet_server(&(port.clone() as Arc<dyn NodeEndpoint>));
    tasks.spawn(async move {
        match listener {
            Some(listener) => port.listen(listener).await,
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
    async fn listen(self: Arc<Self>, listener: TcpListener) {
        let context = self.context.clone();
        // The certificate is signed by the current CA and names the addresses in the member's record.
        let inputs = |feed: &Option<Arc<crate::context::feed::Feed>>| {
            let feed = feed.as_ref()?;
            Some((feed.authorities, feed.member(context.id())?.addresses.clone()))
        };
        let mut feed = context.feed.subscribe();
        let mut signed_for = inputs(&feed.borrow());
        let first = wait_for_tls_config(&context).await;
        info!(listen = %context.config.kubelet_listen, "the kubelet API is listening");
        let acceptor = Acceptor::new(self, first, TIMEOUTS, CONNECTIONS);
        let renewing = async {
            loop {
                let changed = feed.wait_for(|feed| inputs(feed) != signed_for);
                // Renew after either a change or the timeout.
                let _ = timeout(CERTIFICATE_VALIDITY / 2, changed).await;
                signed_for = inputs(&feed.borrow());
                acceptor.set_tls(wait_for_tls_config(&context).await);
            }
        };
        tokio::select! {
            () = acceptor.accept(listener) => {}
            () = renewing => {}
        }
    }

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

/// Retries until a voter signs a certificate. Without a quorum no client could be authorized anyway.
async fn wait_for_tls_config(context: &Context) -> rustls::ServerConfig {
    loop {
        match tls_config(context).await {
            Ok(config) => return config,
            Err(error) => debug!(%error, "no serving certificate for the kubelet API yet"),
        }
        tokio::time::sleep(CERTIFICATE_RETRY_DELAY).await;
    }
}

async fn tls_config(context: &Context) -> Result<rustls::ServerConfig, Error> {
    let (chain, key) = certificate::kubelet(context).await?;
    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(key.to_pkcs8()).into();
    // Accept any client certificate here. It is verified later, by a voter.
    Ok(tls::config(chain.into_iter().map(Into::into).collect(), key, tls::accept_any_client())?)
}

impl Handler for KubeletServer {
    /// The client's certificate, if it presented one.
    type Session = Option<Vec<u8>>;

    fn connected(&self, peer: Peer) -> Option<Vec<u8>> {
        peer.certificates.first().map(|certificate| certificate.to_vec())
    }

    fn handle(
        self: Arc<Self>,
        certificate: Arc<Option<Vec<u8>>>,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Response<ReplyBody>> {
        Box::pin(async move {
            match self.authorizer.authorize(&request, certificate.as_deref()).await {
                Ok(()) => handlers::handle(&self, request).await,
                Err(rejection) => rejection,
            }
        })
    }

    fn on_panic(&self) -> Response<ReplyBody> {
        handlers::text(StatusCode::INTERNAL_SERVER_ERROR, "this request caused a panic".to_owned())
    }
}
