//! Sends requests to the API server of one context.

use std::sync::Arc;
use std::time::Duration;

use api_json::Value;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_client::{Body, Client, Proxy, Route, Stream, Tls, Trust};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use crate::Error;
use crate::config::{data, find, non_empty};
use crate::credentials::Credentials;

/// Timeout for the TCP and TLS handshakes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The default timeout for the response headers. It must cover the upload of a large layer over a thin link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Maximum size of an error response that is read, in bytes.
const ERROR_BODY_MAX: usize = 1 << 20;

/// An API server and the credentials for it.
///
/// A request's URI is a path with an optional query. Every method fails with [`Error::Status`] if the server rejects
/// the request.
#[derive(Clone)]
pub struct Server {
    uri: Uri,
    trust: Trust,
    route: Route,
    timeout: Duration,
    cluster_name: String,
    cluster: Value,
    user: Value,
    credentials: Arc<Mutex<Credentials>>,
    on_warning: fn(String),
    /// The context's default namespace.
    pub namespace: String,
}

impl Server {
    /// Returns the server of the given context, or of the current one. It runs the user's credential plugin.
    pub fn of(config: &Value, context: Option<&str>) -> Result<Self, Error> {
        let name = context.or(config["current-context"].as_str()).unwrap_or_default();
        if name.is_empty() {
            return Err(Error::NoContext);
        }

        let context = find(config, "context", name)?;
        let cluster_name = context["cluster"].as_str().unwrap_or_default();
        let cluster = find(config, "cluster", cluster_name)?.clone();
        let user = match non_empty(&context["user"]) {
            Some(name) => find(config, "user", name)?.clone(),
            None => Value::Null,
        };

        let url = cluster["server"].as_str().unwrap_or_default();
        let Some(uri) = url.parse().ok().filter(|uri: &Uri| uri.scheme_str() == Some("https")) else {
            return Err(Error::invalid("clusters.cluster.server", format!("{url:?} is not an https:// URL")));
        };

        Ok(Self {
            uri,
            trust: trust(&cluster)?,
            route: route(&cluster)?,
            timeout: RESPONSE_TIMEOUT,
            credentials: Arc::new(Mutex::new(Credentials::load(&user, &cluster)?)),
            on_warning: drop,
            namespace: non_empty(&context["namespace"]).unwrap_or("default").to_owned(),
            cluster_name: cluster_name.to_owned(),
            cluster,
            user,
        })
    }

    /// Ignores the proxy variables, for a server that is known to be on this machine.
    #[must_use]
    pub fn without_proxy(self) -> Self {
        Self { route: Route::Direct, ..self }
    }

    /// Limits the time until a response's headers arrive. The default is a day.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Passes on the server's warnings, which are otherwise ignored.
    #[must_use]
    pub fn with_warnings(self, on_warning: fn(String)) -> Self {
        Self { on_warning, ..self }
    }

    /// Returns the server's URL without a trailing slash.
    pub fn url(&self) -> String {
        self.uri.to_string().trim_end_matches('/').to_owned()
    }

    /// Returns whether both kubeconfigs are for one cluster. Its name outlasts a new CA, and its CA a user's renaming.
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|server| non_empty(&server.cluster["certificate-authority-data"]));
        self.cluster_name == other.cluster_name || (own.is_some() && own == others)
    }

    /// Returns when the client certificate expired, if it has and there is no other credential.
    pub fn expired_at(&self) -> Option<jiff::Timestamp> {
        let credentials = self.credentials.lock();
        let identity = credentials.identity.as_ref().filter(|_| credentials.authorization.is_none())?;
        jiff::Timestamp::from_second(tls_compat::expiry(identity)?).ok().filter(|expiry| *expiry < clock::now())
    }

    /// Sends a GET request, and returns the streaming response.
    pub async fn get(&self, path: &str) -> Result<Response<Body>, Error> {
        let request = Request::get(path).body(Bytes::new());
        self.request(request.map_err(|cause| Error::invalid(path, cause))?).await
    }

    /// Sends a streamed body of `size` bytes, and returns the streaming response.
    pub async fn send<B>(&self, method: Method, path: &str, size: u64, body: B) -> Result<Response<Body>, Error>
    where
        B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync> + Send + 'static,
    {
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_LENGTH, size).body(body);
        let mut request = request.map_err(|cause| Error::invalid(path, cause))?;

        let client = self.prepare(&mut request)?;
        self.require(StatusCode::is_success, client.send_once(request).await).await
    }

    /// Sends any request, and returns the streaming response. It honours `Retry-After`.
    pub async fn request(&self, mut request: Request<Bytes>) -> Result<Response<Body>, Error> {
        let client = self.prepare(&mut request)?;
        self.require(StatusCode::is_success, client.send(request).await).await
    }

    /// Sends a request that has an `Upgrade` header, and returns the connection once the server has switched to it.
    pub async fn upgrade(&self, mut request: Request<Bytes>) -> Result<Box<dyn Stream>, Error> {
        request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        let client = self.prepare(&mut request)?;

        let is_upgraded = |code: &StatusCode| *code == StatusCode::SWITCHING_PROTOCOLS;
        let mut response = self.require(is_upgraded, client.send(request).await).await?;

        let connection = hyper::upgrade::on(&mut response).await.map_err(http_client::Error::Http)?;
        Ok(Box::new(TokioIo::new(connection)))
    }

    /// Adds the server and the token to a request, and returns the client that can send it.
    pub(crate) fn prepare<B>(&self, request: &mut Request<B>) -> Result<Client, Error> {
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let url = format!("{}{path}", self.url());
        *request.uri_mut() = url.parse().map_err(|cause| Error::invalid(&url, cause))?;

        let mut credentials = self.credentials.lock();
        if credentials.is_expired() {
            *credentials = Credentials::load(&self.user, &self.cluster)?;
        }

        let headers = request.headers_mut();
        headers.entry(header::ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        if let Some(authorization) = &credentials.authorization {
            headers.insert(header::AUTHORIZATION, authorization.clone());
        }

        let tls = Tls {
            trust: self.trust.clone(),
            identity: credentials.identity.clone(),
            server_name: non_empty(&self.cluster["tls-server-name"]).map(str::to_owned),
        };
        Ok(Client::new(tls, self.route.clone()).with_connect_timeout(CONNECT_TIMEOUT).with_timeout(self.timeout))
    }

    async fn require(
        &self,
        is_expected: fn(&StatusCode) -> bool,
        response: Result<Response<Body>, http_client::Error>,
    ) -> Result<Response<Body>, Error> {
        let authority = self.uri.authority().map(ToString::to_string).unwrap_or_default();
        // The server's TLS alert says neither whose certificate has expired nor when.
        if let Some(expired_at) = response.as_ref().err().and_then(|_| self.expired_at()) {
            return Err(Error::Expired(expired_at));
        }

        let response = match response {
            Ok(response) => response,
            Err(cause @ http_client::Error::Http(_)) => return Err(Error::Interrupted(cause)),
            Err(cause) => return Err(Error::Unreachable { authority, cause }),
        };

        response.headers().get_all(header::WARNING).iter().filter_map(warning_text).for_each(self.on_warning);

        let code = response.status();
        if is_expected(&code) {
            return Ok(response);
        }

        let body = response.into_body().read(ERROR_BODY_MAX).await?;
        let status: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = non_empty(&status["message"]).map_or_else(|| format!("{authority} returned {code}"), Into::into);
        Err(Error::Status { code, message })
    }
}

/// Returns the text of a Kubernetes warning, which has the form `299 - "TEXT"`.
pub(crate) fn warning_text(header: &HeaderValue) -> Option<String> {
    let quoted = std::str::from_utf8(header.as_bytes()).ok()?.strip_prefix("299 - ")?;

    // The only escapes are those of quotes and backslashes, which JSON shares.
    serde_json::from_str::<String>(quoted).ok().filter(|text| !text.contains(char::is_control))
}

fn trust(cluster: &Value) -> Result<Trust, Error> {
    if cluster["insecure-skip-tls-verify"] == true {
        return Err(Error::Unverified);
    }

    match data(cluster, "certificate-authority")? {
        Some(bundle) => Trust::only(&bundle).map_err(|cause| Error::invalid("certificate-authority", cause)),
        None => Ok(Trust::System),
    }
}

fn route(cluster: &Value) -> Result<Route, Error> {
    let Some(url) = non_empty(&cluster["proxy-url"]) else { return Ok(Route::Environment) };
    let proxy = Proxy::parse("clusters.cluster.proxy-url", url);
    proxy.map(Route::Through).map_err(|cause| Error::invalid("invalid kubeconfig", cause))
}
