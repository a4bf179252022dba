//! The aggregation layer: connects to extension API servers, fetches their discovery data and proxies requests to them.
//! `controllers::api_services` tracks their availability.
//!
//! See <https://kubernetes.io/docs/concepts/extend-kubernetes/api-extension/apiserver-aggregation/>.

pub(crate) mod namespace_content;
pub(crate) mod proxy;

use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::{is_true, items, text};
use api::kinds::workload::count;
use api::status::Status;
use api_json::Value;
use auth::User;
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use tokio::time::timeout;

use crate::egress::dial::unreachable;
use crate::egress::{Connection, EgressError, ServicePort, TlsOptions, exchange, send};
use crate::state::ServerState;
use crate::state::api_services::ExtensionServer;
use crate::state::documents::Document;
use crate::status::ApiError;

/// Timeout of a request to an extension server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The user and group for discovery requests.
const DISCOVERY_IDENTITY: (&str, &str) = ("system:kube-aggregator", "system:masters");

impl ExtensionServer {
    /// The Service behind this APIService.
    fn server(&self) -> ServicePort {
        let port = u16::try_from(count(&self.spec, "/service/port")).unwrap_or(443);
        ServicePort {
            namespace: text(&self.spec, "/service/namespace").to_owned(),
            name: text(&self.spec, "/service/name").to_owned(),
            port,
        }
    }

    /// Returns the value for the `Host` header.
    pub(crate) fn host(&self) -> String {
        self.server().authority()
    }

    /// Connects with the front proxy certificate, so that the server trusts the identity headers.
    ///
    /// # Errors
    /// The reason that the connection failed.
    pub(crate) async fn connect(&self, shared: &ServerState) -> Result<Connection, EgressError> {
        let identity = shared.front_proxy.load_full();
        let skip_verify = is_true(&self.spec, "/insecureSkipTLSVerify");
        let trust = TlsOptions { ca_bundle: &self.ca_bundle, skip_verify, identity: identity.as_deref() };
        self.server().connect(shared, trust).await
    }

    /// Fetches the server's resource list and OpenAPI document.
    pub(crate) async fn discover(&self, shared: &ServerState) -> Result<(Vec<Value>, Option<Arc<Document>>), String> {
        let path = format!("apis/{}/{}", self.group, self.version);
        let list = self.get(shared, &format!("/{path}")).await?;
        let document = self.get(shared, &format!("/openapi/v3/{path}")).await.ok();
        let document = document.map(|document| Arc::new(Document::new(path, &document)));
        Ok((items(&list, "/resources").to_vec(), document))
    }

    /// Sends a request without a body on behalf of `user`.
    ///
    /// # Errors
    /// The server's error, or the reason that it is unreachable.
    pub(crate) async fn send_as(
        &self,
        shared: &ServerState,
        user: &User,
        method: Method,
        path: &str,
    ) -> Result<Value, ApiError> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, self.host())
            .header(header::ACCEPT, "application/json")
            .body(Full::new(Bytes::new()))
            .map_err(|error| ApiError::bad_request(error.to_string()))?;
        *request.headers_mut() = proxy::with_identity(std::mem::take(request.headers_mut()), user);

        let response = timeout(REQUEST_TIMEOUT, async { send(self.connect(shared).await?, request).await }).await;
        let (code, body) = response.map_err(|_| unreachable("context deadline exceeded"))?.map_err(unreachable)?;
        if code == http::StatusCode::NO_CONTENT {
            return Ok(Value::Null);
        }
        if code.is_success() {
            return serde_json::from_slice(&body).map_err(ApiError::internal);
        }

        let status: Result<Status, _> = serde_json::from_slice(&body);
        let from_text = |_| Status::failure(code.as_u16(), "", String::from_utf8_lossy(&body), None);
        Err(status.unwrap_or_else(from_text).into())
    }

    /// Fetches a JSON document as the aggregator's own user. The error becomes the message of the `Available`
    /// condition.
    async fn get(&self, shared: &ServerState, path: &str) -> Result<Value, String> {
        let at = format!("failing or missing response from https://{}{path}", self.host());
        let request = Request::get(path)
            .header(header::HOST, self.host())
            .header(header::ACCEPT, "application/json")
            .header("x-remote-user", DISCOVERY_IDENTITY.0)
            .header("x-remote-group", DISCOVERY_IDENTITY.1)
            .body(Full::new(Bytes::new()))
            .map_err(|error| error.to_string())?;
        let response = timeout(REQUEST_TIMEOUT, async { exchange(self.connect(shared).await?, request).await }).await;
        let response =
            response.map_err(|_| format!("{at}: context deadline exceeded"))?.map_err(|why| format!("{at}: {why}"))?;
        serde_json::from_slice(&response).map_err(|error| format!("{at}: {error}"))
    }
}
