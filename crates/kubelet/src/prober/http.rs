//! HTTP probes and hooks: a GET request that follows redirects on the same host, and verifies no certificate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use go_compat::url::is_validly_escaped;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response, Version, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kubelet_core::Outcome;
use kubelet_core::probe::{HttpCheck, ProbeResult};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use url::{Position, Url};

use super::write_first::WriteFirst;
use super::{OUTPUT_MAX, dial_error, error_chain, host_port};

/// Maximum number of requests in a chain of redirects, as in Go's client.
const REQUESTS_MAX: usize = 10;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
enum HttpError {
    #[error("invalid URL: {0}")]
    Url(#[from] url::ParseError),
    #[error("unsupported protocol scheme {0:?}")]
    Scheme(String),
    #[error("invalid request: {0}")]
    Request(#[from] hyper::http::Error),
    #[error("{}", dial_error(address, source))]
    Dial { address: String, source: io::Error },
    #[error("tls: {0}")]
    Tls(io::Error),
    #[error("the server does not use TLS")]
    NotTls,
    #[error("{}", error_chain(.0))]
    Protocol(#[from] hyper::Error),
    #[error("stopped after {REQUESTS_MAX} redirects")]
    TooManyRedirects,
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    TimedOut,
}

/// Runs a probe.
pub(super) async fn probe(check: &HttpCheck, limit: Duration) -> ProbeResult {
    let deadline = Instant::now() + limit;
    let mut exchange = match Exchange::new(check) {
        Ok(exchange) => exchange,
        Err(error) => return ProbeResult::Error(error.to_string()),
    };

    let response = match timeout_at(deadline, exchange.follow()).await.unwrap_or(Err(HttpError::TimedOut)) {
        Ok(response) => response,
        Err(error) => return ProbeResult::Failure(exchange.describe(&error)),
    };

    // Upstream discards a probe whose body cannot be read, whatever its status.
    let status = response.status().as_u16();
    let body = match timeout_at(deadline, read_start(response)).await {
        Ok(Ok(body)) => body,
        Ok(Err(error)) => return ProbeResult::Error(error_chain(&error)),
        Err(_) => return ProbeResult::Error("timed out while reading the response body".to_owned()),
    };

    match status {
        200..300 => ProbeResult::Success,
        300..400 => ProbeResult::Warning(format!("Probe terminated redirects, Response body: {body}")),
        _ => ProbeResult::Failure(format!("HTTP probe failed with statuscode: {status}")),
    }
}

/// Runs a hook. As upstream, any response is a success, and an HTTPS hook is repeated over HTTP if the server has no TLS.
pub(super) async fn hook(check: &HttpCheck) -> Outcome {
    let Err(error) = deliver(check).await else { return Outcome::Done };

    if check.tls && matches!(error, HttpError::NotTls) {
        let mut plain = HttpCheck { tls: false, ..check.clone() };
        plain.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("Authorization"));
        if deliver(&plain).await.is_ok() {
            return Outcome::HttpFallback;
        }
    }
    Outcome::Failed { message: format!("HTTP hook {:?} failed: {error}", check.path) }
}

/// Sends a hook's request and waits for its response, whatever the status.
async fn deliver(check: &HttpCheck) -> Result<(), HttpError> {
    let mut exchange = Exchange::new(check)?;
    let response = exchange.follow().await?;

    // A server may delay the end of the body until it has done the hook's work. The content does not matter.
    let _ = read_start(response).await;
    Ok(())
}

/// A request and its redirects. Dropping it closes the connections.
struct Exchange<'a> {
    check: &'a HttpCheck,
    url: Url,
    /// The `Host` header of the next request.
    authority: String,
    connections: JoinSet<hyper::Result<()>>,
}

impl<'a> Exchange<'a> {
    /// Prepares the URL and the `Host` header of a check's first request.
    fn new(check: &'a HttpCheck) -> Result<Self, HttpError> {
        let address = host_port(&check.host, check.port);
        let scheme = if check.tls { "https" } else { "http" };
        let mut url = Url::parse(&format!("{scheme}://{address}"))?;

        // The spec's path may be a whole URL, of which only the path and the query count.
        match url.join(&check.path) {
            Ok(given) if is_validly_escaped(given.path()) => {
                url.set_path(given.path());
                url.set_query(given.query());
            }
            // Upstream takes text that is not a URL as a literal path.
            _ => url.set_path(&check.path.replace('%', "%25")),
        }

        let host_header = check.headers.iter().find(|(name, value)| is_host(name) && !value.is_empty());
        let authority = host_header.map_or(address, |(_, value)| value.clone());
        Ok(Self { check, url, authority, connections: JoinSet::new() })
    }

    fn describe(&self, error: &HttpError) -> String {
        format!("Get {:?}: {error}", self.url.as_str())
    }

    /// Returns the first response that does not redirect to the same host.
    async fn follow(&mut self) -> Result<Response<Incoming>, HttpError> {
        for _ in 0..REQUESTS_MAX {
            let response = self.get().await?;
            let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
            let location = match response.headers().get(header::LOCATION) {
                Some(location) if is_redirect && !location.is_empty() => String::from_utf8_lossy(location.as_bytes()),
                _ => return Ok(response),
            };

            let next = self.url.join(&location)?;
            if next.host() != self.url.host() {
                return Ok(response);
            }

            // The spec's `Host` header survives only relative redirects.
            if Url::parse(&location).is_ok() {
                self.authority = next[Position::BeforeHost..Position::AfterPort].to_owned();
            }
            self.url = next;
        }
        Err(HttpError::TooManyRedirects)
    }

    /// Sends one GET request for the current URL. Uses HTTP/2 only if the TLS handshake selects it.
    async fn get(&mut self) -> Result<Response<Incoming>, HttpError> {
        let uses_tls = match self.url.scheme() {
            "http" => false,
            "https" => true,
            other => return Err(HttpError::Scheme(other.to_owned())),
        };

        let address = host_port(&self.check.host, self.url.port_or_known_default().unwrap_or(self.check.port));
        let stream = TcpStream::connect(&address).await.map_err(|source| HttpError::Dial { address, source })?;
        if !uses_tls {
            return self.send_http1(stream).await;
        }

        let stream = handshake(&self.check.host, stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
            return self.send_http1(stream).await;
        }

        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        self.connections.spawn(connection);
        Ok(sender.send_request(self.request(Version::HTTP_2)?).await?)
    }

    async fn send_http1<S>(&mut self, stream: S) -> Result<Response<Incoming>, HttpError>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        // Improvised health endpoints depend on how Go's client writes headers and on what it accepts.
        let (mut sender, connection) = http1::Builder::new()
            .title_case_headers(true)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .handshake(TokioIo::new(WriteFirst::new(stream)))
            .await?;

        let response = sender.send_request(self.request(Version::HTTP_11)?);
        self.connections.spawn(connection);
        Ok(response.await?)
    }

    fn request(&self, version: Version) -> Result<Request<Empty<Bytes>>, HttpError> {
        let target = &self.url[Position::BeforePath..Position::AfterQuery];
        let mut request = if version == Version::HTTP_2 {
            Request::get(format!("https://{}{target}", self.authority))
        } else {
            Request::get(target).header(header::HOST, &self.authority).header(header::CONNECTION, "close")
        };

        for (name, value) in self.check.headers.iter().filter(|(name, _)| !is_host(name)) {
            request = request.header(name, value.as_bytes());
        }
        Ok(request.body(Empty::new())?)
    }
}

fn is_host(header_name: &str) -> bool {
    header_name.eq_ignore_ascii_case("Host")
}

/// Starts TLS without verifying the server's certificate, as upstream's probes do, and offers HTTP/2.
async fn handshake(host: &str, stream: TcpStream) -> Result<TlsStream<TcpStream>, HttpError> {
    let name = ServerName::try_from(host.to_owned()).map_err(|error| HttpError::Tls(io::Error::other(error)))?;
    let mut config = tls_compat::insecure::builder().with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => HttpError::NotTls,
            _ => HttpError::Tls(error),
        }
    })
}

/// Returns the first `OUTPUT_MAX` bytes of the body.
async fn read_start(response: Response<Incoming>) -> hyper::Result<String> {
    let headers = response.headers();
    let is_delimited = headers.contains_key(header::CONTENT_LENGTH) || headers.contains_key(header::TRANSFER_ENCODING);
    let mut body = response.into_body();

    let mut bytes = Vec::new();
    while bytes.len() < OUTPUT_MAX as usize {
        match body.frame().await {
            Some(Ok(frame)) => bytes.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(error)) if is_delimited => return Err(error),
            // The body ends with the connection, and many servers close that without TLS's `close_notify`.
            Some(Err(_)) | None => break,
        }
    }

    bytes.truncate(OUTPUT_MAX as usize);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn response_may_precede_the_request() {
        let (client, mut server) = tokio::io::duplex(1024);
        server.write_all(b"HTTP/1.1 200 OK\n\n").await.unwrap();

        let check = HttpCheck { tls: false, host: "::1".into(), port: 80, path: "/".into(), headers: Vec::new() };
        let response = Exchange::new(&check).unwrap().send_http1(client).await.unwrap();
        assert_eq!(response.status(), 200);
    }
}
