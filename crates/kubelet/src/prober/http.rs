//! HTTP probes and hooks: one GET request, optionally over TLS without certificate verification.

use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::{Request, Response, Uri, header};
use hyper_util::rt::TokioIo;
use kubelet_core::probe::{Check, ProbeResult};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{OUTPUT_MAX, dial_error, host_port};

/// Maximum number of same-host redirects, as in Go's client.
const REDIRECTS_MAX: usize = 10;

/// The default `User-Agent` of probes.
const AGENT: &str = "kube-probe/1.36";

/// The default `User-Agent` of hooks.
const HOOK_AGENT: &str = "kube-lifecycle/1.36";

/// The target and headers of a GET request.
#[derive(Clone, Debug)]
struct HttpTarget {
    tls: bool,
    host: String,
    port: u16,
    path: String,
    headers: Vec<(String, String)>,
}

impl HttpTarget {
    fn of(check: &Check) -> Option<Self> {
        let Check::Http { tls, host, port, path, headers } = check else { return None };
        let (host, path, headers) = (host.clone(), path.clone(), headers.clone());
        Some(Self { tls: *tls, host, port: *port, path, headers })
    }

    fn url(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}{}", host_port(&self.host, self.port), self.path)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// Runs a probe.
pub(super) async fn probe(check: &Check, limit: Duration) -> ProbeResult {
    let Some(target) = HttpTarget::of(check) else { return ProbeResult::Error("not an HTTP probe".to_owned()) };
    let url = target.url();
    match timeout(limit, follow(target, AGENT)).await {
        Ok(Ok((200..300, _))) => ProbeResult::Success,
        Ok(Ok((300..400, body))) => ProbeResult::Warning(format!("Probe terminated redirects, Response body: {body}")),
        Ok(Ok((code, _))) => ProbeResult::Failure(format!("HTTP probe failed with statuscode: {code}")),
        Ok(Err(why)) => ProbeResult::Failure(format!("Get {url:?}: {why}")),
        Err(_) => {
            let why = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";
            ProbeResult::Failure(format!("Get {url:?}: {why}"))
        }
    }
}

/// Runs a hook.
pub(super) async fn hook(check: &Check) -> Result<(), String> {
    let target = HttpTarget::of(check).ok_or("not an HTTP hook")?;
    let url = target.url();
    match follow(target, HOOK_AGENT).await {
        Ok((400.., body)) => Err(format!("HTTP hook failed: {body}")),
        Ok(_) => Ok(()),
        Err(why) => Err(format!("Get {url:?}: {why}")),
    }
}

/// Sends the request and follows redirects to the same host. Returns the last status code and body.
async fn follow(mut target: HttpTarget, agent: &str) -> Result<(u16, String), String> {
    for _ in 0..=REDIRECTS_MAX {
        let response = get(&target, agent).await?;
        let status = response.status();
        let location = response.headers().get(header::LOCATION).and_then(|to| to.to_str().ok());
        match location.filter(|_| status.is_redirection()).and_then(|to| redirect(&target, to)) {
            Some(next) => target = next,
            None => return Ok((status.as_u16(), response.into_body())),
        }
    }
    Err(format!("stopped after {REDIRECTS_MAX} redirects"))
}

/// Returns the redirected request, or `None` if it goes to another host.
fn redirect(target: &HttpTarget, to: &str) -> Option<HttpTarget> {
    let uri: Uri = to.parse().ok()?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let Some(host) = uri.host() else {
        let absolute = if to.starts_with('/') { path } else { format!("{}/{to}", target.path.rsplit_once('/')?.0) };
        return Some(HttpTarget { path: absolute, ..target.clone() });
    };
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    if host != target.host {
        return None;
    }
    let tls = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if tls { 443 } else { 80 });
    Some(HttpTarget { tls, host, port, path, headers: target.headers.clone() })
}

async fn get(target: &HttpTarget, agent: &str) -> Result<Response<String>, String> {
    let address = host_port(&target.host, target.port);
    let stream = TcpStream::connect(&address).await.map_err(|error| dial_error(&address, &error))?;
    let request = request(target, agent)?;
    if !target.tls {
        return send(TokioIo::new(stream), request).await;
    }
    let name = match target.host.parse::<IpAddr>() {
        Ok(address) => ServerName::IpAddress(address.into()),
        Err(_) => ServerName::try_from(target.host.clone()).map_err(|error| error.to_string())?,
    };
    let connector = tokio_rustls::TlsConnector::from(tls_insecure::client());
    let stream = connector.connect(name, stream).await.map_err(|error| format!("tls: {error}"))?;
    send(TokioIo::new(stream), request).await
}

fn request(target: &HttpTarget, agent: &str) -> Result<Request<Empty<Bytes>>, String> {
    let mut request = Request::get(target.path.as_str());
    let host = target.header("Host").map_or_else(|| host_port(&target.host, target.port), str::to_owned);
    request = request.header(header::HOST, host);
    for (name, value) in target.headers.iter().filter(|(name, _)| !name.eq_ignore_ascii_case("Host")) {
        request = request.header(name, value);
    }
    for (name, value) in [("User-Agent", agent), ("Accept", "*/*")] {
        if target.header(name).is_none() {
            request = request.header(name, value);
        }
    }
    request.header(header::CONNECTION, "close").body(Empty::new()).map_err(|error| error.to_string())
}

/// Sends a request and returns the response with a size-limited body.
async fn send<S>(stream: TokioIo<S>, request: Request<Empty<Bytes>>) -> Result<Response<String>, String>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
{
    let describe = |error: hyper::Error| match error.is_incomplete_message() {
        true => "EOF".to_owned(),
        false => super::error_chain(&error),
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(describe)?;
    let exchange = async {
        let (head, body) = sender.send_request(request).await.map_err(describe)?.into_parts();
        Ok(Response::from_parts(head, read_start(body).await))
    };
    let mut exchange = pin!(exchange);
    tokio::select! {
        response = &mut exchange => response,
        // The connection has closed, but the response is still buffered.
        _ = connection => exchange.await,
    }
}

/// Returns the first `OUTPUT_MAX` bytes of a body, or the bytes before an error.
async fn read_start(mut body: Incoming) -> String {
    let mut bytes = Vec::new();
    while bytes.len() < OUTPUT_MAX as usize
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    bytes.truncate(OUTPUT_MAX as usize);
    String::from_utf8_lossy(&bytes).into_owned()
}
