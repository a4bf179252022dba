//! A minimal HTTP client that follows redirects.
//!
//! It opens one connection per request, because a pull needs only a few.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::{HeaderName, HeaderValue, Method, Request, Response, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::Service;

use super::hosts::TlsSettings;
use super::tls;

/// The timeout for connecting and receiving the response headers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum redirects followed.
const REDIRECTS_MAX: usize = 10;

const USER_AGENT: &str = concat!("mesh/", env!("CARGO_PKG_VERSION"));

/// The system's CA certificates, loaded once because the list is long.
static ROOTS: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

/// Returns the system's CA certificates without copying them.
fn system_roots() -> Vec<CertificateDer<'static>> {
    ROOTS.iter().map(|root| CertificateDer::from_slice(root)).collect()
}

/// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` from this process's environment.
static PROXIES: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);

/// An HTTP client that uses the host's proxies and CA certificates. It is cheap to create.
pub struct Http {
    tls: TlsConnector,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl std::fmt::Debug for Http {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Http")
    }
}

impl Http {
    /// Creates a client for servers other than registries that also trusts the given PEM CA certificates.
    ///
    /// # Errors
    /// Fails if the PEM is malformed.
    pub fn trusting(ca_pem: &str) -> io::Result<Self> {
        let more = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).collect::<Result<Vec<_>, _>>();
        let mut roots = system_roots();
        roots.extend(more.map_err(io::Error::other)?);
        Ok(Self {
            tls: TlsConnector::from(Arc::new(tls::config(roots, &TlsSettings::default())?)),
            headers: Vec::new(),
        })
    }

    pub(super) fn new(trust: &TlsSettings, headers: &[(HeaderName, HeaderValue)]) -> io::Result<Self> {
        Ok(Self { tls: TlsConnector::from(Arc::new(tls::config(system_roots(), trust)?)), headers: headers.to_vec() })
    }

    pub(super) async fn get(
        &self,
        uri: &Uri,
        accept: &str,
        authorization: Option<HeaderValue>,
    ) -> io::Result<Response<Incoming>> {
        self.request_following_redirects(&Method::GET, uri, accept, authorization, 0).await
    }

    /// Sends a request for the content from byte offset `from`. Credentials are sent only to the original host.
    pub(super) async fn request_following_redirects(
        &self,
        method: &Method,
        uri: &Uri,
        accept: &str,
        authorization: Option<HeaderValue>,
        from: u64,
    ) -> io::Result<Response<Incoming>> {
        let (mut uri, mut authorization, mut own) = (uri.clone(), authorization, self.headers.as_slice());
        for _ in 0..REDIRECTS_MAX {
            let mut request = Request::builder().method(method).uri(&uri).header(header::ACCEPT, accept);
            let range = (from > 0).then(|| format!("bytes={from}-"));
            request = range.into_iter().fold(request, |request, range| request.header(header::RANGE, range));
            request = authorization
                .iter()
                .fold(request, |request, authorization| request.header(header::AUTHORIZATION, authorization));
            request = own.iter().fold(request, |request, (name, value)| request.header(name, value));
            let response = self.send(&uri, request.body(Full::default()).map_err(io::Error::other)?).await?;
            let Some(next) = redirection(&uri, &response)? else { return Ok(response) };
            if next.authority() != uri.authority() || next.scheme() != uri.scheme() {
                (authorization, own) = (None, &[]);
            }
            uri = next;
        }
        Err(io::Error::other(format!("more than {REDIRECTS_MAX} redirects")))
    }

    /// Posts a form.
    pub(super) async fn post(&self, uri: &Uri, form: String) -> io::Result<Response<Incoming>> {
        let request = Request::builder().method(Method::POST).uri(uri);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.send(uri, request.body(Full::from(form)).map_err(io::Error::other)?).await
    }

    /// Sends a request to `uri` and returns when the response headers arrive. It does not follow redirects.
    ///
    /// # Errors
    /// Fails if the connection fails or times out.
    pub async fn send(&self, uri: &Uri, request: Request<Full<Bytes>>) -> io::Result<Response<Incoming>> {
        self.send_within(uri, request, RESPONSE_TIMEOUT).await
    }

    /// Like [`Http::send`], with a timeout that can allow for a large request body.
    ///
    /// # Errors
    /// Fails if the connection fails or times out.
    pub async fn send_within(
        &self,
        uri: &Uri,
        mut request: Request<Full<Bytes>>,
        limit: Duration,
    ) -> io::Result<Response<Incoming>> {
        let authority = uri.authority().ok_or_else(|| io::Error::other("no host"))?.to_string();
        let headers = request.headers_mut();
        headers.insert(header::HOST, HeaderValue::from_str(&authority).map_err(io::Error::other)?);
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        let (plain, proxy) = (uri.scheme_str() == Some("http"), PROXIES.intercept(uri));
        if let Some(proxy) = proxy.as_ref().filter(|_| plain) {
            // A plain HTTP proxy needs the absolute URL.
            let authorization = proxy.basic_auth().cloned();
            request
                .headers_mut()
                .extend(authorization.map(|authorization| (header::PROXY_AUTHORIZATION, authorization)));
        } else {
            let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
            *request.uri_mut() = path.parse().map_err(io::Error::other)?;
        }
        let exchanged = timeout(limit, async {
            match uri.scheme_str() {
                Some("http") => exchange(connect(proxy.as_ref().map_or(uri, Intercept::uri), 80).await?, request).await,
                _ => {
                    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
                    let name = ServerName::try_from(host).map_err(io::Error::other)?;
                    let stream = match &proxy {
                        Some(proxy) => tunnel(proxy, uri).await?,
                        None => connect(uri, 443).await?,
                    };
                    exchange(self.tls.connect(name, stream).await?, request).await
                }
            }
        });
        exchanged.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}")))?
    }
}

/// Reads a response body with a size limit and a timeout.
pub(super) async fn read(response: Response<Incoming>, bytes_max: usize) -> io::Result<Vec<u8>> {
    let body = timeout(RESPONSE_TIMEOUT, Limited::new(response.into_body(), bytes_max).collect());
    let body =
        body.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "timed out reading the response body"))?;
    Ok(body.map_err(io::Error::other)?.to_bytes().to_vec())
}

async fn connect(uri: &Uri, port: u16) -> io::Result<TcpStream> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(port);
    let connect_error = |error: io::Error| io::Error::new(error.kind(), format!("dial tcp {host}:{port}: {error}"));
    let stream = TcpStream::connect((host, port)).await.map_err(connect_error)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Opens a CONNECT tunnel through a proxy (RFC 9110, 9.3.6).
async fn tunnel(proxy: &Intercept, uri: &Uri) -> io::Result<TcpStream> {
    let mut tunnel = Tunnel::new(proxy.uri().clone(), HttpConnector::new());
    if let Some(authorization) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(authorization.clone());
    }
    let connect_error = |error: &dyn std::error::Error| {
        let causes = std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string);
        io::Error::other(format!("proxy {}: {}", proxy.uri(), causes.collect::<Vec<_>>().join(": ")))
    };
    tunnel.call(uri.clone()).await.map(TokioIo::into_inner).map_err(|error| connect_error(&error))
}

async fn exchange<S>(stream: S, request: Request<Full<Bytes>>) -> io::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The task ends when the response has been read or dropped.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}

/// Returns a response's redirect target. A redirect from HTTPS to HTTP is an error.
fn redirection(from: &Uri, response: &Response<Incoming>) -> io::Result<Option<Uri>> {
    if !response.status().is_redirection() {
        return Ok(None);
    }
    let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let next = resolve(from, location).ok_or_else(|| io::Error::other(format!("redirected to {location:?}")))?;
    match (from.scheme_str(), next.scheme_str()) {
        (Some("https"), Some("http")) => Err(io::Error::other(format!("redirected from https to {location:?}"))),
        _ => Ok(Some(next)),
    }
}

/// Resolves a `Location`, which must be an absolute URL or an absolute path.
fn resolve(from: &Uri, location: &str) -> Option<Uri> {
    if location.starts_with("http://") || location.starts_with("https://") {
        return location.parse().ok();
    }
    let path = location.strip_prefix('/').filter(|rest| !rest.starts_with('/'))?;
    format!("{}://{}/{path}", from.scheme_str()?, from.authority()?).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(location: &str, expect: Option<&str>) {
        let from = Uri::from_static("https://a.test:5000/v2/x/blobs/y");
        assert_eq!(resolve(&from, location).map(|uri| uri.to_string()).as_deref(), expect, "{location}");
    }

    #[test]
    fn resolves_absolute_urls_and_paths() {
        check("https://b.test/x?y=z", Some("https://b.test/x?y=z"));
        check("/x?y=z", Some("https://a.test:5000/x?y=z"));
        check("//b.test/x", None);
        check("x", None);
        check("", None);
        check("ftp://b.test", None);
    }
}
