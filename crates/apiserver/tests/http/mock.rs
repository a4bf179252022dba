//! An HTTPS server that stands in for a webhook or an identity provider, and the Secrets that point Mesh at it.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api_json::{Value, json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::TcpListener;

use crate::cluster::TestCa;
use crate::wire::{TestRequest, http_request};

/// The path of the Secrets that hold access settings.
pub(crate) const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// Serves until the test ends, and returns the base URL. `respond` maps a URL and a JSON body to a status and a body.
pub(crate) async fn serve(
    authority: &TestCa,
    respond: impl Fn(&str, &str, Value) -> (u16, Value) + Send + Sync + 'static,
) -> String {
    let (certificate, key) = authority.leaf("mock", "");
    let provider = Arc::new(tls_compat::ring_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = config.with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    let shared = Arc::new((url.clone(), respond));
    let service = service_fn(move |request: Request<Incoming>| {
        let shared = shared.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = serde_json::from_slice(&body.collect().await.unwrap().to_bytes()).unwrap_or_default();
            let (status, body) = (shared.1)(&shared.0, head.uri.path(), body);
            let body = Full::new(bytes::Bytes::from(body.to_string()));
            Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let service = service.clone();
            tokio::spawn(async move {
                let stream = TokioIo::new(acceptor.accept(stream).await.ok()?);
                hyper::server::conn::http1::Builder::new().serve_connection(stream, service).await.ok()
            });
        }
    });
    url
}

/// Returns a kubeconfig for a webhook at `url`.
pub(crate) fn kubeconfig(authority: &TestCa, url: &str) -> Value {
    let cluster = json!({ "server": url, "certificate-authority-data": STANDARD.encode(authority.pem()) });
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "hook",
        "clusters": [{ "name": "hook", "cluster": cluster }],
        "contexts": [{ "name": "hook", "context": { "cluster": "hook" } }],
    })
}

/// Returns the request that creates or replaces a Secret of settings. A file that is not a string is stored as JSON.
pub(crate) fn apply(name: &str, files: &Value) -> TestRequest {
    let text = |file: &Value| file.as_str().map_or_else(|| file.to_string(), str::to_owned);
    let mut secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "data": {} });
    for (key, file) in files.as_object().unwrap() {
        secret["data"][key] = STANDARD.encode(text(file)).into();
    }
    http_request(&format!("PATCH {SECRETS}/{name}?fieldManager=test&force=true"))
        .with("content-type", "application/apply-patch+yaml")
        .bytes(secret.to_string())
}
