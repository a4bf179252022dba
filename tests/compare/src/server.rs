//! Requests, responses and the connection to one API server.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Access, Connection, HttpResponse};
use serde_json::{Value, json};

use crate::files::read_text;

/// The kubeconfig that a suite's `node.sh` writes for the Mesh node.
pub(crate) const KUBECONFIG: &str = "/run/kubeconfig";

pub(crate) const JSON: &str = "application/json";
pub(crate) const YAML: &str = "application/yaml";
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
pub(crate) const JSON_PATCH: &str = "application/json-patch+json";
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";
pub(crate) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
pub(crate) const APPLY: &str = "application/apply-patch+yaml";

/// The field manager of every write.
pub(crate) const MANAGER: &str = "compare";

/// Longer than an API server's own request timeout.
const TIMEOUT: Duration = Duration::from_secs(70);

/// The status code that stands for a dropped connection. No server returns it.
const NO_RESPONSE: u16 = 599;

/// An API request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    /// The path and query.
    pub(crate) path: String,
    pub(crate) content_type: &'static str,
    pub(crate) body: Vec<u8>,
    /// Further headers, each as `Name: value`.
    pub(crate) headers: Vec<String>,
}

impl Request {
    pub(crate) fn get(path: &str) -> Self {
        Self { method: "GET", path: path.to_owned(), content_type: JSON, body: Vec::new(), headers: Vec::new() }
    }

    /// Builds a write. The body is encoded as YAML if the content type is [`YAML`], and otherwise as JSON.
    pub(crate) fn write(method: &'static str, path: &str, content_type: &'static str, body: &Value) -> Self {
        let body = match content_type {
            YAML => serde_saphyr::to_string(body).expect("every JSON value has a YAML form"),
            _ => body.to_string(),
        };
        let request = Self { method, content_type, body: body.into_bytes(), ..Self::get(path) };
        if method == "DELETE" { request } else { request.query(&format!("fieldManager={MANAGER}")) }
    }

    pub(crate) fn query(mut self, parameter: &str) -> Self {
        self.path.push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(parameter);
        self
    }

    pub(crate) fn dry_run(self) -> Self {
        self.query("dryRun=All")
    }
}

impl std::fmt::Display for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let body = match self.content_type {
            PROTOBUF => self.body.escape_ascii().to_string(),
            _ => String::from_utf8_lossy(&self.body).into_owned(),
        };
        write!(f, "{} {} ({}) {body}", self.method, self.path, self.content_type)
    }
}

/// The observable result of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Response {
    pub(crate) code: u16,
    pub(crate) body: Value,
    pub(crate) warnings: Vec<String>,
    /// The AdmissionReviews that the request caused.
    pub(crate) reviews: Vec<Value>,
}

impl Response {
    pub(crate) const fn is_success(&self) -> bool {
        self.code < 300
    }
}

/// A client of an API server. The server closes an idle connection, so do not keep one across long waits.
#[derive(Debug)]
pub(crate) struct Server {
    access: Access,
    connection: Option<Connection>,
    /// The name of the kubeconfig's user.
    pub(crate) user: String,
}

impl Server {
    /// Connects with a kubeconfig that embeds a client certificate and names the server by IP address.
    pub(crate) fn connect(kubeconfig: &Path) -> Result<Self> {
        let text = read_text(kubeconfig)?;
        let mut server = Self { access: Access::new(&text)?, connection: None, user: String::new() };
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let review = Request::write("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", JSON, &review);
        let review = server.require(&review)?;
        server.user = review["status"]["userInfo"]["username"].as_str().context("no user name")?.to_owned();
        Ok(server)
    }

    /// Connects to the Mesh node that `node.sh` started.
    pub(crate) fn on_node() -> Result<Self> {
        Self::connect(Path::new(KUBECONFIG))
    }

    /// Returns a client of the same server that has no certificate.
    pub(crate) fn without_certificate(&self) -> Self {
        Self { access: self.access.without_certificate(), connection: None, user: String::new() }
    }

    /// Opens another connection, for example for a watch.
    pub(crate) fn open(&self, timeout: Duration) -> Result<Connection> {
        Connection::open(&self.access, self.access.server, timeout)
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<Value> {
        self.require(&Request::get(path))
    }

    pub(crate) fn create(&mut self, collection: &str, object: &Value) -> Result<()> {
        self.require(&Request::write("POST", collection, JSON, object)).map(drop)
    }

    pub(crate) fn patch(&mut self, path: &str, patch: &Value) -> Result<()> {
        self.require(&Request::write("PATCH", path, STRATEGIC_PATCH, patch)).map(drop)
    }

    pub(crate) fn delete(&mut self, path: &str) -> Result<()> {
        self.require(&Request { method: "DELETE", ..Request::get(path) }).map(drop)
    }

    /// Sends a request. If the server drops the connection but keeps running, as kube-apiserver does when a handler
    /// panics, the response has the code [`NO_RESPONSE`].
    pub(crate) fn send(&mut self, request: &Request) -> Result<Response> {
        let response = match self.send_accepting(request, JSON) {
            Ok(response) => response,
            Err(error) if self.send_accepting(&Request::get("/version"), JSON).is_err() => return Err(error),
            Err(error) => {
                let body = json!({"message": error.root_cause().to_string()});
                return Ok(Response { code: NO_RESPONSE, body, ..Response::default() });
            }
        };
        let warnings = response.headers.iter().filter(|(name, _)| name == "warning");
        let warnings = warnings.map(|(_, value)| value.trim_start_matches("299 - ").to_owned()).collect();
        Ok(Response { code: response.code, body: response.json(), warnings, reviews: Vec::new() })
    }

    /// Sends a request that must succeed, and returns the response body.
    pub(crate) fn require(&mut self, request: &Request) -> Result<Value> {
        let response = self.send(request)?;
        ensure!(response.is_success(), "{} {}: {}", request.method, request.path, response.body["message"]);
        Ok(response.body)
    }

    pub(crate) fn send_accepting(&mut self, request: &Request, accept: &str) -> Result<HttpResponse> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open(TIMEOUT)?,
        };
        connection.accept(accept);
        connection.set_headers(&request.headers);
        let response = connection.request(request.method, &request.path, request.content_type, &request.body);
        let response = response.with_context(|| format!("no response from {} to {request}", self.access.server))?;
        self.connection = (response.header("connection") != Some("close")).then_some(connection);
        Ok(response)
    }
}
