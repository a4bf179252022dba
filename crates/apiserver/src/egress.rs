//! A TLS client for webhooks and extension API servers, addressed by URL or by Service. A Service's pods are reached
//! the same way as through the `proxy` subresource, from any node.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use api::kinds::read::text;
use api_json::Value;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tls_compat::BundleVerifier;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::dial::service;
use crate::credentials::secrets::{FrontProxy, certificates};
use crate::node_client::kubelet::Duplex;
use crate::state::ServerState;

pub(crate) mod backend;
pub(crate) mod dial;
pub(crate) mod webhook;

/// Maximum response size, enough for several objects.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

pub(crate) type Connection = TlsStream<Box<dyn Duplex>>;

/// The address of an external server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExternalServer {
    /// The name that the server's certificate must contain.
    host: String,
    port: u16,
    path: String,
    /// The namespace and name of the Service, if the server is behind one.
    service: Option<(String, String)>,
}

/// How to verify the server and how to authenticate to it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TlsOptions<'a> {
    /// The CA bundle in PEM. Empty means the system's roots.
    pub(crate) ca_bundle: &'a [u8],
    /// Skip verification of the server's certificate.
    pub(crate) skip_verify: bool,
    /// The client certificate to present.
    pub(crate) identity: Option<&'a FrontProxy>,
}

impl ExternalServer {
    /// Parses a `clientConfig`.
    ///
    /// # Errors
    /// Fails if the URL is invalid.
    pub(crate) fn of(client: &Value) -> Result<Self, String> {
        if let Some(at) = client.get("service") {
            let port = at.get("port").and_then(Value::as_u64).and_then(|port| u16::try_from(port).ok()).unwrap_or(443);
            let path = format!("/{}", text(at, "/path").trim_start_matches('/'));
            return Ok(Self { path, ..Self::for_service(text(at, "/namespace"), text(at, "/name"), port) });
        }
        let uri: Uri = text(client, "/url").parse().map_err(|error| format!("{error}"))?;
        let host = uri.host().ok_or("its URL has no host")?.trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port: uri.port_u16().unwrap_or(443), path: uri.path().to_owned(), service: None })
    }

    /// Returns the server behind a Service port.
    pub(crate) fn for_service(namespace: &str, name: &str, port: u16) -> Self {
        let service = Some((namespace.to_owned(), name.to_owned()));
        Self { host: format!("{name}.{namespace}.svc"), port, path: "/".to_owned(), service }
    }

    /// Returns `host:port`, as used in URLs and the `Host` header.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Opens a TLS connection.
    ///
    /// # Errors
    /// The reason that the connection failed.
    pub(crate) async fn connect(&self, shared: &ServerState, trust: TlsOptions<'_>) -> Result<Connection, String> {
        let name = ServerName::try_from(self.host.clone()).map_err(|error| error.to_string())?;
        let stream = self.dial(shared).await?;
        let handshake = TlsConnector::from(trust.client_config()?).connect(name, stream).await;
        handshake.map_err(|error| format!("tls: {error}"))
    }

    async fn dial(&self, shared: &ServerState) -> Result<Box<dyn Duplex>, String> {
        if let Some((namespace, name)) = &self.service {
            return service(shared, namespace, name, self.port).await.map_err(|error| error.to_string());
        }
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await;
        Ok(Box::new(stream.map_err(|error| format!("dial tcp {}: {error}", self.authority()))?))
    }

    /// Posts a JSON body and returns the response body.
    ///
    /// # Errors
    /// The reason for the failure, worded like Go's HTTP client.
    pub(crate) async fn post_json(
        &self,
        shared: &ServerState,
        trust: TlsOptions<'_>,
        seconds: u64,
        payload: &Value,
    ) -> Result<Bytes, String> {
        let path = format!("{}?timeout={seconds}s", self.path);
        let at = format!("Post \"https://{}{path}\"", self.authority());
        let request = Request::builder()
            .method(Method::POST)
            .uri(path)
            .header(header::HOST, &self.host)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "kube-apiserver-admission")
            .body(Full::new(Bytes::from(payload.to_string())))
            .map_err(|error| error.to_string())?;
        let exchanged = async { exchange(self.connect(shared, trust).await?, request).await };
        let exchanged = timeout(std::time::Duration::from_secs(seconds), exchanged).await;
        exchanged.map_err(|_| format!("{at}: context deadline exceeded"))?.map_err(|why| format!("{at}: {why}"))
    }
}

/// Sends one request and reads the whole response.
///
/// # Errors
/// Fails if the request fails or the status is not a success.
pub(crate) async fn exchange(connection: impl Duplex, request: Request<Full<Bytes>>) -> Result<Bytes, String> {
    let (code, body) = send(connection, request).await?;
    if code.is_success() { Ok(body) } else { Err(format!("the server responded with {code}")) }
}

/// Sends one request and returns the response, whatever its status.
///
/// # Errors
/// The reason that the request failed.
pub(crate) async fn send(
    connection: impl Duplex,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), String> {
    let describe =
        |error: &dyn std::error::Error| error.source().map_or_else(|| error.to_string(), ToString::to_string);
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(connection)).await.map_err(|error| describe(&error))?;
    let mut exchanged = pin!(async {
        let response = sender.send_request(request).await.map_err(|error| describe(&error))?;
        Ok((response.status(), read_body(response).await?))
    });
    let ended = tokio::select! {
        exchanged = &mut exchanged => return exchanged,
        ended = connection => ended,
    };
    // The server may have closed the connection after a complete response.
    exchanged.await.map_err(|why| ended.err().map_or(why, |error| describe(&error)))
}

/// Reads a response body. As in Go, a body without a length may end without TLS's `close_notify`.
async fn read_body(response: Response<Incoming>) -> Result<Bytes, String> {
    let has_length =
        [header::CONTENT_LENGTH, header::TRANSFER_ENCODING].iter().any(|name| response.headers().contains_key(name));
    let is_eof = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<io::Error>().is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
    };
    let (mut body, mut read) = (Limited::new(response.into_body(), MAX_RESPONSE_BYTES), Vec::new());
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => read.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Err(error) if !has_length && error.source().is_some_and(is_eof) => break,
            Err(error) => return Err(error.to_string()),
        }
    }
    Ok(read.into())
}

impl TlsOptions<'_> {
    fn client_config(self) -> Result<Arc<ClientConfig>, String> {
        let config = match self.skip_verify {
            true => tls_insecure::builder(),
            false => {
                let bundle = match self.ca_bundle.is_empty() {
                    true => rustls_native_certs::load_native_certs().certs,
                    false => certificates(&String::from_utf8_lossy(self.ca_bundle)),
                };
                let provider = tls_compat::provider();
                let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
                let config = config.map_err(|error| error.to_string())?;
                config.dangerous().with_custom_certificate_verifier(Arc::new(BundleVerifier::new(bundle)))
            }
        };
        let config = match self.identity {
            Some(own) => config
                .with_client_auth_cert(own.chain.clone(), own.key.clone_key())
                .map_err(|error| error.to_string())?,
            None => config.with_no_client_auth(),
        };
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn server_may_close_the_connection_after_its_response() {
        let cases = [
            ("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}", true),
            ("HTTP/1.0 200 OK\r\n\r\n{}", true),
            ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}", false),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n", false),
            ("", false),
        ];
        let identity = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config =
            crate::http::tls::config(vec![identity.cert.der().clone()], key, Arc::new(rustls::server::NoClientAuth));
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        for (response, is_complete) in cases {
            let (near, far) = tokio::io::duplex(1 << 16);
            // Dropping the stream sends no `close_notify`.
            let server = async {
                let mut stream = acceptor.accept(far).await.unwrap();
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
            };
            let client = async {
                let stream = TlsConnector::from(tls_insecure::client()).connect("a".try_into().unwrap(), near).await;
                exchange(stream.unwrap(), Request::default()).await
            };
            let ((), body) = tokio::join!(server, client);
            assert_eq!(body.as_deref().ok(), is_complete.then_some(&b"{}"[..]), "{response:?}: {body:?}");
        }
    }
}
