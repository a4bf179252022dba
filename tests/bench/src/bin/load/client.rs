//! An HTTP/2 connection to an API server, authenticated by an administrator's kubeconfig.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use bytes::Bytes;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;

/// The flow control window per stream. Larger than a list of 5,000 small objects.
const WINDOW: u32 = 16 << 20;

/// The API path of namespaces.
const NAMESPACES: &str = "/api/v1/namespaces";

/// The default media type of requests and responses.
pub(crate) const JSON: &str = "application/json";

/// The Accept header that client-go sends.
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf,application/json";

/// The TLS configuration from a kubeconfig.
pub(crate) struct Identity(Arc<ClientConfig>);

impl Identity {
    /// Reads a kubeconfig written by `mesh kubeconfig`.
    ///
    /// # Errors
    /// Fails if the CA, certificate or key is missing.
    pub(crate) fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let part = |name: &str| {
            let value = text.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(':'));
            let value = value.with_context(|| format!("{} has no {name}", path.display()))?;
            anyhow::Ok(base64::engine::general_purpose::STANDARD.decode(value.trim())?)
        };
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&part("certificate-authority-data")?)?)?;
        let certificate = CertificateDer::from_pem_slice(&part("client-certificate-data")?)?;
        let key = PrivateKeyDer::from_pem_slice(&part("client-key-data")?)?;
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let mut config = builder.with_client_auth_cert(vec![certificate], key)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self(Arc::new(config)))
    }
}

/// One connection; clones share it.
#[derive(Clone)]
pub(crate) struct Client {
    sender: http2::SendRequest<Full<Bytes>>,
    authority: Arc<str>,
}

impl Client {
    /// Connects to `https://HOST:PORT`.
    ///
    /// # Errors
    /// Fails if the server is unreachable or its certificate is not trusted.
    pub(crate) async fn connect(server: &str, identity: &Identity) -> Result<Self> {
        let authority = server.strip_prefix("https://").context("the server is not an https:// URL")?;
        let host = authority.rsplit_once(':').context("the server URL has no port")?.0;
        let tcp = TcpStream::connect(authority).await.with_context(|| format!("cannot connect to {authority}"))?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from(host.to_owned())?;
        let tls = tokio_rustls::TlsConnector::from(identity.0.clone()).connect(name, tcp).await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let (sender, connection) = builder.handshake(TokioIo::new(tls)).await?;
        tokio::spawn(connection);
        Ok(Self { sender, authority: authority.into() })
    }

    /// Sends a request. `media` is the body's media type, or the accepted type for a GET.
    ///
    /// # Errors
    /// Fails with the server's message on any non-success status.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        media: &str,
        body: Bytes,
    ) -> Result<Response<Incoming>> {
        let accepted = if method == Method::GET { media } else { JSON };
        let request = Request::builder()
            .method(method)
            .uri(format!("https://{}{path}", self.authority))
            .header(header::CONTENT_TYPE, media)
            .header(header::ACCEPT, accepted)
            .body(Full::new(body))?;
        let response = self.sender.clone().send_request(request).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let (status, message) = (response.status(), response.into_body().collect().await?.to_bytes());
        Err(anyhow!("{status}: {}", String::from_utf8_lossy(&message)))
    }

    /// Sends a request, reads the whole response and returns its length.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub(crate) async fn call(&self, method: Method, path: &str, media: &str, body: Bytes) -> Result<usize> {
        let response_body = self.send(method, path, media, body).await?.into_body().collect().await?.to_bytes();
        ensure!(!response_body.is_empty(), "the response is empty");
        Ok(response_body.len())
    }

    /// Sends a request and parses the JSON response.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub(crate) async fn json(&self, method: Method, path: &str, body: Bytes) -> Result<Value> {
        let response_body = self.send(method, path, JSON, body).await?;
        Ok(serde_json::from_slice(&response_body.into_body().collect().await?.to_bytes())?)
    }

    /// Returns a collection's current resource version.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub(crate) async fn revision(&self, collection: &str) -> Result<String> {
        let list = self.json(Method::GET, &format!("{collection}?limit=1"), Bytes::new()).await?;
        let revision = list["metadata"]["resourceVersion"].as_str();
        revision.map(str::to_owned).context("the list has no resourceVersion")
    }

    /// Creates a namespace unless it exists.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub(crate) async fn create_namespace(&self, name: &str) -> Result<()> {
        let body = format!(r#"{{"apiVersion":"v1","kind":"Namespace","metadata":{{"name":"{name}"}}}}"#);
        match self.call(Method::POST, NAMESPACES, JSON, body.into()).await {
            Err(error) if !error.to_string().contains("AlreadyExists") => Err(error),
            _ => Ok(()),
        }
    }

    /// Waits until a controller has created the namespace's default ServiceAccount, which pods need.
    ///
    /// # Errors
    /// Fails if it does not appear.
    pub(crate) async fn wait_for_service_account(&self, namespace: &str) -> Result<()> {
        let path = format!("{NAMESPACES}/{namespace}/serviceaccounts");
        let follow = format!("{path}?watch=true&timeoutSeconds=60&fieldSelector=metadata.name%3Ddefault");
        // A watch without a resource version starts with the existing objects.
        let mut stream = self.send(Method::GET, &follow, JSON, Bytes::new()).await?.into_body();
        stream.frame().await.with_context(|| format!("{namespace} has no default ServiceAccount"))??;
        Ok(())
    }

    /// Creates a 1 KiB ConfigMap.
    ///
    /// # Errors
    /// See [`Client::send`].
    pub(crate) async fn create(&self, namespace: &str, name: &str) -> Result<usize> {
        let text = "x".repeat(1024);
        let body = format!(
            r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{{"text":"{text}"}}}}"#
        );
        let path = format!("{NAMESPACES}/{namespace}/configmaps");
        self.call(Method::POST, &path, JSON, body.into()).await
    }
}
