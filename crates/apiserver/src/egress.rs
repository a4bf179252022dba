//! Requests to webhooks and extension API servers, addressed by URL or by Service. A Service's pods are reached the
//! same way as through the `proxy` subresource, from any node, and never through an HTTP proxy.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::read::text;
use api_json::Value;
use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::Full;
use http_client::{Body, Client, Dialer, Origin, Route, Stream, Tls, Trust};
use tokio::time::timeout;

use self::dial::ServiceDialer;
use crate::credentials::secrets::{FrontProxy, certificates};
use crate::state::ServerState;

pub(crate) mod backend;
pub(crate) mod dial;
pub(crate) mod path;
pub(crate) mod webhook;

/// Maximum response size, enough for several objects.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

pub(crate) type Connection = Box<dyn Stream>;

/// A failed request to an external server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EgressError {
    #[error(transparent)]
    Http(#[from] http_client::Error),
    #[error(transparent)]
    Dial(#[from] std::io::Error),
    #[error("invalid client certificate: {0}")]
    Identity(#[from] rustls::Error),
    /// Worded as in Go, because users search for it.
    #[error("context deadline exceeded")]
    Deadline,
    #[error("the server responded with {0}")]
    Status(StatusCode),
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServicePort {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) port: u16,
}

impl ServicePort {
    /// Returns the name that the server's certificate must contain.
    fn host(&self) -> String {
        format!("{}.{}.svc", self.name, self.namespace)
    }

    /// Returns `host:port`, as used in URLs and the `Host` header.
    pub(crate) fn authority(&self) -> String {
        format!("{}:{}", self.host(), self.port)
    }

    /// Opens a TLS connection.
    pub(crate) async fn connect(&self, shared: &ServerState, trust: TlsOptions<'_>) -> Result<Connection, EgressError> {
        let stream = ServiceDialer { shared, service: self }.dial().await?;
        Ok(trust.to_tls()?.handshake(&self.host(), stream).await?)
    }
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

impl TlsOptions<'_> {
    fn to_tls(self) -> Result<Tls, rustls::Error> {
        let trust = if self.skip_verify {
            Trust::Unverified
        } else if self.ca_bundle.is_empty() {
            Trust::System
        } else {
            Trust::Only(certificates(&String::from_utf8_lossy(self.ca_bundle)))
        };

        let identity = self.identity.map(|own| tls_compat::certified_key(own.chain.clone(), own.key.clone_key()));
        Ok(Tls { trust, identity: identity.transpose()?.map(Arc::new), server_name: None })
    }
}

/// The address of an admission or conversion webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExternalServer {
    url: String,
    service: Option<ServicePort>,
}

impl ExternalServer {
    /// Reads a `clientConfig`.
    pub(crate) fn of(client: &Value) -> Self {
        let Some(reference) = client.get("service") else {
            return Self { url: path::clean_webhook_url(text(client, "/url")), service: None };
        };

        let service = ServicePort {
            namespace: text(reference, "/namespace").to_owned(),
            name: text(reference, "/name").to_owned(),
            port: reference["port"].as_u64().and_then(|port| u16::try_from(port).ok()).unwrap_or(443),
        };
        let url = format!("https://{}/{}", service.authority(), text(reference, "/path"));
        Self { url: path::clean_webhook_url(&url), service: Some(service) }
    }

    /// Posts a JSON body and returns the response body.
    ///
    /// # Errors
    /// The message for the API's client, worded like Go's HTTP client.
    pub(crate) async fn post_json(
        &self,
        shared: &ServerState,
        trust: TlsOptions<'_>,
        seconds: u64,
        payload: &Value,
    ) -> Result<Bytes, String> {
        let url = format!("{}?timeout={seconds}s", self.url);
        let is_https = |url: &Uri| Origin::of(url).is_ok_and(|origin| origin.is_tls);
        let target = url.parse().ok().filter(is_https).ok_or_else(|| format!("{:?} is not an https URL", self.url))?;

        let request = Request::post(target)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "kube-apiserver-admission")
            .body(Bytes::from(payload.to_string()))
            .map_err(|error| error.to_string())?;

        let response = call(shared, self.service.as_ref(), trust, request, Duration::from_secs(seconds)).await;
        response.and_then(require_success).map_err(|error| format!("Post {url:?}: {error}"))
    }
}

/// Sends a request with an absolute URL, to `service` if there is one, and reads the whole response.
async fn call(
    shared: &ServerState,
    service: Option<&ServicePort>,
    trust: TlsOptions<'_>,
    request: Request<Bytes>,
    limit: Duration,
) -> Result<(StatusCode, Bytes), EgressError> {
    let client = Client::new(trust.to_tls()?, Route::Environment).with_timeout(limit);
    let dialer = service.map(|service| ServiceDialer { shared, service });
    let response = match &dialer {
        Some(dialer) => client.send_via(dialer, request),
        None => client.send(request),
    };

    match timeout(limit, async { read(response.await?).await }).await {
        // The outer timeout and the HTTP client's timeout are reported as the same error.
        Err(_) | Ok(Err(EgressError::Http(http_client::Error::TimedOut(_)))) => Err(EgressError::Deadline),
        Ok(result) => result,
    }
}

/// Sends one request over an open connection, and returns the body of a successful response.
pub(crate) async fn exchange(connection: impl Stream, request: Request<Full<Bytes>>) -> Result<Bytes, EgressError> {
    require_success(send(connection, request).await?)
}

/// Sends one request over an open connection, and returns the response whatever its status.
pub(crate) async fn send(
    connection: impl Stream,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), EgressError> {
    read(http_client::send_over(connection, request).await?).await
}

async fn read(response: Response<Body>) -> Result<(StatusCode, Bytes), EgressError> {
    let status = response.status();
    Ok((status, response.into_body().read(MAX_RESPONSE_BYTES).await?))
}

fn require_success((status, body): (StatusCode, Bytes)) -> Result<Bytes, EgressError> {
    if status.is_success() { Ok(body) } else { Err(EgressError::Status(status)) }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn webhook_path_is_cleaned() {
        for (path, expected) in [
            ("", "/"),
            ("/", "/"),
            ("/check", "/check"),
            ("//check", "/check"),
            ("/a//b/", "/a/b"),
            ("/a/./../../b", "/b"),
        ] {
            let by_url = ExternalServer::of(&json!({ "url": format!("https://[::1]:9443{path}") }));
            assert_eq!(by_url.url, format!("https://[::1]:9443{expected}"));

            let by_service = ExternalServer::of(&json!({ "service": { "namespace": "a", "name": "b", "path": path } }));
            assert_eq!(by_service.url, format!("https://b.a.svc:443{expected}"));
        }
    }
}
