//! Requests to the URLs in access settings: identity providers, and authentication, authorization and audit webhooks.
//!
//! Nodes do not use the cluster's DNS, so the name of a Service is resolved here.

use std::time::Duration;

use auth::webhook::Connection;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_client::Origin;

use super::{ServicePort, TlsOptions, call, require_success};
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
    mut request: Request<Bytes>,
    limit: Duration,
) -> Result<(StatusCode, Bytes), String> {
    let origin = Origin::of(request.uri()).map_err(|error| error.to_string())?;
    let service = service_of(&origin.host).map(|(namespace, name)| ServicePort { namespace, name, port: origin.port });
    let described = format!("{} {}{}", request.method(), origin.address(), request.uri().path());

    request.headers_mut().insert(header::ACCEPT, header::HeaderValue::from_static("application/json"));
    request.headers_mut().insert(header::USER_AGENT, header::HeaderValue::from_static("kube-apiserver"));

    call(shared, service.as_ref(), trust, request, limit).await.map_err(|error| format!("{described}: {error}"))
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
        request = request.header(header::AUTHORIZATION, webhook.authorization.as_bytes());
    }
    fetch(shared, trust, request.body(body).map_err(|error| error.to_string())?, limit).await
}

/// Returns the body of a successful response.
pub(crate) fn successful(response: (StatusCode, Bytes)) -> Result<Bytes, String> {
    require_success(response).map_err(|error| error.to_string())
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
