//! A minimal API client that uses the pod's ServiceAccount.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/access-api-from-pod/>.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The directory of the ServiceAccount's credentials.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Sends a request and returns the JSON body, whatever the status code.
pub(crate) async fn call(method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
    let account = Path::new(ACCOUNT);
    let mut roots = RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(account.join("ca.crt"))? {
        roots.add(root?)?;
    }
    #[expect(deprecated, reason = "any provider will do")]
    let tls = ClientConfig::builder();
    let tls = Arc::new(tls.with_root_certificates(roots).with_no_client_auth());
    let [host, port] =
        ["KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(|name| std::env::var(name).unwrap_or_default());
    let stream =
        TcpStream::connect((host.as_str(), port.parse()?)).await.context("cannot connect to the API server")?;
    let stream = TlsConnector::from(tls).connect(ServerName::try_from("kubernetes.default.svc")?, stream).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let token = std::fs::read_to_string(account.join("token"))?;
    let body = body.map(Value::to_string).unwrap_or_default();
    let request = Request::builder().method(method).uri(path).header("host", "kubernetes.default.svc");
    let request =
        request.header("authorization", format!("Bearer {}", token.trim())).header("content-type", "application/json");
    let response = sender.send_request(request.body(Full::new(Bytes::from(body)))?).await?;
    Ok(serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?)
}
