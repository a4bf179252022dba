//! Sends a request to a URL: chooses the route, connects, and honours `Retry-After`.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use tokio::time::{Instant, sleep, timeout};

use crate::connect::{connect_proxy, http_tunnel, socks_tunnel};
use crate::exchange::{RequestBody, ResponseFuture, box_body, exchange};
use crate::{Body, Error, Origin, Proxy, Route, Stream, Tls, connect_tcp, retry_after};

/// The default of both timeouts, as in containerd.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How often one request is repeated because of `Retry-After`, as in client-go.
const RETRIES_MAX: usize = 10;

const USER_AGENT: &str = concat!("mesh/", env!("CARGO_PKG_VERSION"));

/// Opens connections to a server that the host's network does not reach by name, such as a Service.
pub trait Dialer: Sync {
    /// Opens a connection without TLS.
    fn dial(&self) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
}

/// The settings for requests with absolute URLs. A client holds no connections and is cheap to create.
#[derive(Clone, Debug)]
pub struct Client {
    tls: Tls,
    route: Route,
    connect_timeout: Duration,
    timeout: Duration,
}

impl Client {
    /// Creates a client with timeouts of 30 seconds.
    pub fn new(tls: impl Into<Tls>, route: Route) -> Self {
        Self { tls: tls.into(), route, connect_timeout: TIMEOUT, timeout: TIMEOUT }
    }

    /// Limits the time until the response headers arrive, including the upload and any retries.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Limits the time to open a connection, including any tunnel and the TLS handshake.
    #[must_use]
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// Sends a request, and returns the response whatever its status. After a 429 or 5xx with a `Retry-After` that
    /// ends within the timeout, it waits and repeats the request.
    pub fn send(&self, request: Request<Bytes>) -> ResponseFuture<'_> {
        Box::pin(self.within_timeout(self.retry(None, request)))
    }

    /// Like [`Self::send`], over connections from `dialer`. It never uses a proxy.
    pub fn send_via<'a>(&'a self, dialer: &'a dyn Dialer, request: Request<Bytes>) -> ResponseFuture<'a> {
        Box::pin(self.within_timeout(self.retry(Some(dialer), request)))
    }

    /// Sends a request without repeating it, so its body may be a stream.
    pub fn send_once<B>(&self, request: Request<B>) -> ResponseFuture<'_>
    where
        B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        Box::pin(self.within_timeout(self.attempt(None, request.map(box_body))))
    }

    async fn within_timeout(&self, response: ResponseFuture<'_>) -> Result<Response<Body>, Error> {
        timeout(self.timeout, response).await.map_err(|_| Error::TimedOut(self.timeout))?
    }

    fn retry<'a>(&'a self, dialer: Option<&'a dyn Dialer>, request: Request<Bytes>) -> ResponseFuture<'a> {
        let attempt = move || self.attempt(dialer, request.clone().map(Full::new).map(box_body));

        Box::pin(async move {
            let started = Instant::now();
            for _ in 0..RETRIES_MAX {
                let response = attempt().await?;
                let time_left = self.timeout.saturating_sub(started.elapsed());
                let Some(delay) = requested_delay(&response).filter(|delay| *delay < time_left) else {
                    return Ok(response);
                };

                drop(response);
                sleep(delay).await;
            }

            attempt().await
        })
    }

    fn attempt<'a>(&'a self, dialer: Option<&'a dyn Dialer>, mut request: Request<RequestBody>) -> ResponseFuture<'a> {
        Box::pin(async move {
            let server = Origin::of(request.uri())?;
            let proxy = match dialer {
                Some(_) => None,
                None => self.route.proxy_for(&server, |name| std::env::var(name).ok())?,
            };

            let forwarder = proxy.as_ref().filter(|proxy| !proxy.is_socks && !server.is_tls);
            prepare(&mut request, forwarder)?;

            let connecting = timeout(self.connect_timeout, self.connect(&server, dialer, proxy.as_ref()));
            let stream = connecting.await.map_err(|_| Error::TimedOut(self.connect_timeout))??;
            exchange(stream, request).await
        })
    }

    async fn connect(
        &self,
        server: &Origin,
        dialer: Option<&dyn Dialer>,
        proxy: Option<&Proxy>,
    ) -> Result<Box<dyn Stream>, Error> {
        // Otherwise one unresponsive address would use up the time of a short request.
        let limit = self.connect_timeout.min(self.timeout);
        let dial_error = |error: io::Error| Error::Connect { address: server.address(), cause: error.to_string() };

        let stream: Box<dyn Stream> = match (dialer, proxy) {
            (Some(dialer), _) => dialer.dial().await.map_err(dial_error)?,
            (None, None) => Box::new(connect_tcp(&server.host, server.port, limit).await?),
            (None, Some(proxy)) if proxy.is_socks => socks_tunnel(proxy, server, limit).await?,
            (None, Some(proxy)) => {
                let stream = connect_proxy(proxy, &self.tls, limit).await?;
                if server.is_tls { http_tunnel(stream, proxy, server).await? } else { stream }
            }
        };

        if server.is_tls { self.tls.handshake(&server.host, stream).await } else { Ok(stream) }
    }
}

fn requested_delay(response: &Response<Body>) -> Option<Duration> {
    let status = response.status();
    let is_temporary = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
    retry_after(response.headers()).filter(|_| is_temporary)
}

/// Adds default headers and sets the request target. `forwarder` is a proxy that reads the request itself, and
/// therefore needs the absolute URL.
fn prepare(request: &mut Request<RequestBody>, forwarder: Option<&Proxy>) -> Result<(), Error> {
    let url = request.uri().clone();
    let host = url.authority().and_then(|authority| authority.as_str().rsplit('@').next()).unwrap_or_default();

    let headers = request.headers_mut();
    headers.entry(header::HOST).or_insert(host.parse().map_err(|_| Error::InvalidUrl)?);
    headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
    if let Some(authorization) = forwarder.and_then(Proxy::authorization) {
        headers.insert(header::PROXY_AUTHORIZATION, authorization);
    }

    if forwarder.is_none() {
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        *request.uri_mut() = format!("{}{query}", url.path()).parse().map_err(|_| Error::InvalidUrl)?;
    }

    Ok(())
}
