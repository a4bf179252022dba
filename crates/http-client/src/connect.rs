//! Opens TCP connections, directly or through a proxy.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, header};
use http_body_util::Empty;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::GaiResolver;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tower::ServiceExt;

use crate::error::causes;
use crate::{Error, Origin, Proxy, Tls, send_over};

/// The head start of the preferred IP family (Happy Eyeballs, RFC 6555), as in Go.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Keep-alive probes end a streaming response whose server has lost power.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// A connection of any kind.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// The addresses of one family are tried in turn, each with an equal share of `timeout`.
pub(crate) fn connector<R>(resolver: R, timeout: Duration) -> HttpConnector<R> {
    let mut connector = HttpConnector::new_with_resolver(resolver);
    connector.set_happy_eyeballs_timeout(Some(FALLBACK_DELAY));
    connector.set_connect_timeout(Some(timeout));
    connector.set_keepalive(Some(KEEP_ALIVE));
    connector.set_keepalive_interval(Some(KEEP_ALIVE));
    connector.set_nodelay(true);
    connector
}

/// Connects to any address of a host, without a proxy. `timeout` starts after the name is resolved.
///
/// # Errors
/// Fails if the name does not resolve or no address accepts the connection.
pub async fn connect_tcp(host: &str, port: u16, timeout: Duration) -> Result<TcpStream, Error> {
    let server = Origin::new(false, host, port);
    let connected = connector(GaiResolver::new(), timeout).oneshot(server.tcp_url()?).await;

    connected.map(TokioIo::into_inner).map_err(|error| {
        let cause = std::error::Error::source(&error).unwrap_or(&error);
        Error::Connect { address: server.address(), cause: causes(cause) }
    })
}

/// Connects to an HTTP or HTTPS proxy itself.
pub(crate) async fn connect_proxy(proxy: &Proxy, tls: &Tls, timeout: Duration) -> Result<Box<dyn Stream>, Error> {
    let Origin { is_tls, host, port } = &proxy.origin;
    let stream = connect_tcp(host, *port, timeout).await.map_err(|error| proxy.error(error))?;
    if !is_tls {
        return Ok(Box::new(stream));
    }

    tls.for_proxy().handshake(host, Box::new(stream)).await.map_err(|error| proxy.error(error))
}

/// Turns a connection to a proxy into a tunnel to `server` (RFC 9110, 9.3.6).
pub(crate) async fn http_tunnel(
    stream: Box<dyn Stream>,
    proxy: &Proxy,
    server: &Origin,
) -> Result<Box<dyn Stream>, Error> {
    let mut request = Request::connect(server.address()).header(header::HOST, server.address());
    if let Some(authorization) = proxy.authorization() {
        request = request.header(header::PROXY_AUTHORIZATION, authorization);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(|_| Error::InvalidUrl)?;

    let mut response = send_over(stream, request).await.map_err(|error| proxy.error(error))?;
    if !response.status().is_success() {
        return Err(proxy.error(response.status()));
    }

    let tunnel = hyper::upgrade::on(&mut response).await.map_err(|error| proxy.error(error))?;
    Ok(Box::new(TokioIo::new(tunnel)))
}

/// Connects through a SOCKS5 proxy, which also resolves the server's name.
pub(crate) async fn socks_tunnel(proxy: &Proxy, server: &Origin, timeout: Duration) -> Result<Box<dyn Stream>, Error> {
    let mut socks = SocksV5::new(proxy.origin.tcp_url()?, connector(GaiResolver::new(), timeout));
    if let Some(login) = proxy.login.clone() {
        socks = socks.with_auth(login.username, login.password);
    }

    let tunnel = socks.oneshot(server.tcp_url()?).await.map_err(|error| proxy.error(causes(&error)))?;
    Ok(Box::new(tunnel.into_inner()))
}
