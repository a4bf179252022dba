//! What the kubelet API and the metrics ports share: TLS with a certificate that a voter signs, and authorization
//! through the API server.

pub mod auth;

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use apiserver::http::body::ReplyBody;
use apiserver::http::connection::{Handler, Timeouts};
use apiserver::http::listener::Acceptor;
use apiserver::http::tls;
use connection_budget::Share;
use http::{HeaderValue, Response, StatusCode, header};
use nix::sys::socket::{Backlog, listen};
use node_base::handles::feed::Feed;
use supervisor::Error;
use tokio::net::TcpListener;
use tracing::{debug, info};

use crate::certificate::Certificates;

/// Delay before requesting a certificate from a voter again.
const CERTIFICATE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// How often the certificate's dates are checked. This node's clock or the signer's may have been wrong.
const FRESHNESS_PERIOD: Duration = Duration::from_secs(30);

/// How long a client may take for the TLS handshake and for a request's header.
pub const TIMEOUTS: Timeouts = Timeouts { handshake: Duration::from_secs(10), header: Duration::from_secs(30) };

/// Binds a port.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    // The default backlog of 128 overflows in a burst of connections.
    listen(&listener, Backlog::MAXCONN)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Serves connections within `share` and renews the certificate, until the future is dropped.
pub async fn serve<H: Handler>(
    name: &str,
    certificates: Certificates,
    handler: Arc<H>,
    listener: TcpListener,
    share: Share,
) {
    let members = &certificates.members;

    // The certificate is signed by the current CA and names the addresses in the member's record.
    let inputs = |feed: &Option<Arc<Feed>>| {
        let feed = feed.as_ref()?;
        Some((feed.authorities, feed.member(members.local_id)?.addresses.clone()))
    };
    let mut feed = members.feed.subscribe();
    let mut signed_for = inputs(&feed.borrow());

    let first = wait_for_tls_config(&certificates).await;
    info!(listen = listener.local_addr().ok().map(tracing::field::display), "the {name} is listening");

    let mut validity = first.validity;
    let acceptor = Acceptor::new(handler, first.config, TIMEOUTS, share);
    let renewing = async {
        loop {
            tokio::select! {
                _ = feed.wait_for(|feed| inputs(feed) != signed_for) => {}
                () = wait_until_due(validity) => {}
            }

            signed_for = inputs(&feed.borrow());
            let renewed = wait_for_tls_config(&certificates).await;
            validity = renewed.validity;
            acceptor.set_tls(renewed.config);
        }
    };

    tokio::select! {
        () = acceptor.accept(listener) => {}
        () = renewing => {}
    }
}

/// A TLS configuration and the validity period of its certificate, in Unix seconds.
struct ServingTls {
    config: tls::ServerConfigs,
    validity: Range<i64>,
}

/// Waits until the time is outside the first half of a certificate's validity.
async fn wait_until_due(validity: Range<i64>) {
    let fresh = validity.start..validity.start.midpoint(validity.end);
    loop {
        clock::tick(FRESHNESS_PERIOD).await;
        if !fresh.contains(&clock::unix_seconds()) {
            return;
        }
    }
}

/// Retries until a voter signs a certificate. Without a quorum no client could be authorized anyway.
async fn wait_for_tls_config(certificates: &Certificates) -> ServingTls {
    loop {
        match tls_config(certificates).await {
            Ok(config) => return config,
            Err(error) => debug!(%error, "no serving certificate yet"),
        }
        tokio::time::sleep(CERTIFICATE_RETRY_DELAY).await;
    }
}

async fn tls_config(certificates: &Certificates) -> Result<ServingTls, Error> {
    let (chain, key) = certificates.kubelet().await?;
    let validity = chain.first().and_then(|leaf| net_cluster::key::certificate_validity(leaf));
    let validity = validity.ok_or("the voter sent a malformed certificate")?;

    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(key.to_pkcs8()).into();
    // Accept any client certificate here. It is verified later, by a voter.
    let config = tls::config(chain.into_iter().map(Into::into).collect(), key, tls::accept_any_client())?;
    Ok(ServingTls { config, validity })
}

/// Builds a plain text response.
pub fn text(status: StatusCode, body: String) -> Response<ReplyBody> {
    response_with(status, "text/plain; charset=utf-8", body)
}

/// Builds a response with the given media type.
pub fn response_with(status: StatusCode, media: &'static str, body: String) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::from(body.into_bytes()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response
}

/// Builds a response in the Prometheus text format.
pub fn metrics_page(page: String) -> Response<ReplyBody> {
    response_with(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page)
}
