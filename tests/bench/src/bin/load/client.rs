//! An HTTP/2 connection to an API server, authenticated by an administrator's kubeconfig.
//!
//! The harness's [`cluster::Connection`] blocks and speaks HTTP/1.1, so it would need a thread and a connection for
//! each of 10,000 watchers.

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use cluster::Access;
use http::{Method, Request, Response, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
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

/// One connection; clones share it.
#[derive(Clone)]
pub(crate) struct Client {
    sender: http2::SendRequest<Full<Bytes>>,
    authority: Arc<str>,
}

impl Client {
    /// Connects to the kubeconfig's server.
    ///
    /// # Errors
    /// Fails if the server is unreachable or its certificate is not trusted.
    pub(crate) async fn connect(access: &Access) -> Result<Self> {
        let server = access.server;
        let tcp = TcpStream::connect(server).await.with_context(|| format!("cannot connect to {server}"))?;
        tcp.set_nodelay(true)?;

        let mut config = access.tls_config().clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(server.ip().into(), tcp).await?;

        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let (sender, connection) = builder.handshake(TokioIo::new(tls)).await?;
        tokio::spawn(connection);

        Ok(Self { sender, authority: server.to_string().into() })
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
        let status = response.status();
        let message = response.into_body().collect().await?.to_bytes();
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
