//! Requests to the URLs in access settings: identity providers, and authentication, authorization and audit webhooks.
//!
//! Nodes do not use the cluster's DNS, so the name of a Service is resolved here.

use std::time::Duration;

use auth::webhook::Connection;
use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use http_body_util::Full;

use super::{ExternalServer, TlsOptions, send};
use crate::credentials::secrets::FrontProxy;
use crate::state::ServerState;

/// Returns the namespace and name of the Service that a host name such as `dex.auth.svc` refers to.
pub(crate) fn service_of(host: &str) -> Option<(String, String)> {
    let rest = host.strip_suffix(".svc").or_else(|| host.strip_suffix(".svc.cluster.local"))?;
    let (name, namespace) = rest.split_once('.').filter(|(_, namespace)| !namespace.contains('.'))?;
    Some((namespace.to_owned(), name.to_owned()))
}

/// Sends a request with an absolute URL, and returns the response whatever its status.
pub(crate) async fn fetch(
    shared: &ServerState,
    trust: TlsOptions<'_>,
    mut request: Request<Full<Bytes>>,
    limit: Duration,
) -> Result<(StatusCode, Bytes), String> {
    let url = request.uri().clone();
    let (authority, is_plain) = (url.authority().ok_or("the URL has no host")?, url.scheme_str() == Some("http"));
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    let port = url.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
    let server = ExternalServer { service: service_of(&host), host, port, path: String::new() };
    let described = format!("{} {}{}", request.method(), server.authority(), url.path());
    *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    request.headers_mut().insert(header::HOST, crate::response::header_value(authority.as_str()));
    request.headers_mut().insert(header::ACCEPT, header::HeaderValue::from_static("application/json"));
    request.headers_mut().insert(header::USER_AGENT, header::HeaderValue::from_static("kube-apiserver"));
    let sending = async {
        match is_plain {
            true => send(server.dial(shared).await?, request).await,
            false => send(server.connect(shared, trust).await?, request).await,
        }
    };
    let response = tokio::time::timeout(limit, sending).await.unwrap_or_else(|_| Err("timed out".to_owned()));
    response.map_err(|why| format!("{described}: {why}"))
}

/// Posts JSON to a webhook, and returns the response whatever its status.
pub(crate) async fn post(
    shared: &ServerState,
    webhook: &Connection,
    body: Bytes,
    limit: Duration,
) -> Result<(StatusCode, Bytes), String> {
    let identity = FrontProxy::from_pem(&webhook.certificate, &webhook.key)?;
    let trust =
        TlsOptions { ca_bundle: &webhook.ca_bundle, skip_verify: webhook.skip_verify, identity: identity.as_ref() };
    let mut request = Request::post(&webhook.url).header(header::CONTENT_TYPE, "application/json");
    if !webhook.authorization.is_empty() {
        request = request.header(header::AUTHORIZATION, &webhook.authorization);
    }
    fetch(shared, trust, request.body(Full::new(body)).map_err(|error| error.to_string())?, limit).await
}

/// Returns the body of a successful response.
pub(crate) fn successful((status, body): (StatusCode, Bytes)) -> Result<Bytes, String> {
    if status.is_success() { Ok(body) } else { Err(format!("the server responded with {status}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_service_names() {
        for (host, is_service) in [
            ("dex.auth.svc", true),
            ("dex.auth.svc.cluster.local", true),
            ("dex.auth.svc.example.com", false),
            ("a.dex.auth.svc", false),
            ("dex.svc", false),
        ] {
            assert_eq!(service_of(host), is_service.then(|| ("auth".into(), "dex".into())), "{host}");
        }
    }
}
