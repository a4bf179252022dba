//! Proxies a request to an extension API server. The user's identity is passed in headers, which the server trusts
//! because of the front proxy certificate.
//!
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/configure-aggregation-layer/>.

use std::sync::Arc;

use api::status::Status;
use auth::user::ANONYMOUS;
use go_compat::url::{AsciiSet, escape_with, escaping_all_except};
use http::{HeaderMap, HeaderName, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use crate::credentials::client_certificates::RequestLifetime;
use crate::egress::dial;
use crate::http::body::ReplyBody;
use crate::request::User;
use crate::request::head::Head;
use crate::response::header_value;
use crate::state::ServerState;
use crate::state::api_services::ExtensionServer;
use crate::status::ApiError;
use crate::streams::proxy::headers::ForwardedHeaders;
use crate::streams::proxy::{self, relay};

/// Prefix of the identity headers. Only this server may set them.
const IDENTITY_PREFIX: &str = "x-remote-";

/// Forwards the request and returns the extension server's response.
pub(crate) async fn handle(
    shared: &Arc<ServerState>,
    user: &User,
    head: &Head,
    remote: &ExtensionServer,
    body: Incoming,
    upgrade: Option<OnUpgrade>,
    lifetime: RequestLifetime,
) -> Result<Response<ReplyBody>, ApiError> {
    // Go drops such a parameter. The extension server could then miss a selector that the request was authorized with.
    let query = head.uri.query().unwrap_or_default();
    if query.contains(';') || !go_compat::url::is_validly_escaped(query) {
        return Err(ApiError::bad_request("the query has a semicolon or an invalid percent-encoding"));
    }

    let permit = Arc::clone(&shared.streams.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let forwarded = ForwardedHeaders::of(&head.headers, upgrade.is_some());

    let mut request = http::Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.version_mut() = Version::HTTP_11;
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = path.parse().map_err(|_| ApiError::bad_request("the request path is invalid"))?;
    *request.headers_mut() = with_identity(forwarded.for_server(&remote.host()), user);

    let connection = remote.connect(shared).await.map_err(dial::unreachable)?;
    let mut response = proxy::send(shared, connection, request, permit).await?;
    reject_redirect(&response)?;

    let backend_headers = std::mem::take(response.headers_mut());
    let status = response.status();
    let upgrades = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let headers = proxy::headers::for_client(backend_headers, upgrades, str::to_owned);

    let body = match upgrade.filter(|_| upgrades) {
        Some(client) => relay::join(lifetime, client, response),
        None => relay::body(lifetime, response),
    };

    let mut client_response = Response::new(body);
    *client_response.status_mut() = status;
    *client_response.headers_mut() = headers;
    Ok(client_response)
}

/// Fails with 502 for a redirect, because a client would follow it and might send its credentials along
/// (CVE-2022-3172).
fn reject_redirect<B>(response: &Response<B>) -> Result<(), ApiError> {
    if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
        let message = "the extension API server responded with a redirect, which is not permitted";
        return Err(Status::failure(502, "BadGateway", message, None).into());
    }

    Ok(())
}

/// Replaces any identity headers from the client with those of `user`.
pub(crate) fn with_identity(mut headers: HeaderMap, user: &User) -> HeaderMap {
    // The extension server trusts these headers, so none of the client's may survive.
    let forged: Vec<HeaderName> =
        headers.keys().filter(|name| name.as_str().starts_with(IDENTITY_PREFIX)).cloned().collect();
    forged.iter().for_each(|name| _ = headers.remove(name));

    let mut add = |name: &str, value: &str| {
        if let Ok(name) = HeaderName::try_from(format!("{IDENTITY_PREFIX}{name}")) {
            headers.append(name, header_value(value));
        }
    };

    add("user", if user.name.is_empty() { ANONYMOUS } else { &user.name });
    if !user.uid.is_empty() {
        add("uid", &user.uid);
    }
    user.groups.iter().for_each(|group| add("group", group));
    for (key, values) in &user.extra {
        values.iter().for_each(|value| add(&format!("extra-{}", escaped(key)), value));
    }

    headers.remove(header::EXPECT);
    headers
}

/// Percent-encodes the characters of a key that are not allowed in a header name.
fn escaped(key: &str) -> String {
    const NOT_IN_NAME: &AsciiSet = &escaping_all_except(b"-_.!#$&'*+^`|~");

    escape_with(key, NOT_IN_NAME)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_name_need_not_be_ascii() {
        let user = User { name: "Jürgen".into(), groups: vec!["Büro".into()], ..User::default() };
        let headers = with_identity(HeaderMap::new(), &user);

        assert_eq!(headers["x-remote-user"].as_bytes(), "Jürgen".as_bytes());
        assert_eq!(headers["x-remote-group"].as_bytes(), "Büro".as_bytes());
    }

    #[test]
    fn redirects_do_not_reach_the_client() {
        let cases =
            [(302, "location", Some(502)), (307, "location", Some(502)), (304, "etag", None), (201, "location", None)];

        for (status, header, expected) in cases {
            let response = Response::builder().status(status).header(header, "/elsewhere").body(()).unwrap();
            assert_eq!(reject_redirect(&response).err().map(|error| error.code()), expected, "{status}");
        }
    }

    #[test]
    fn strips_forged_identity_headers() {
        let mut sent = HeaderMap::new();
        sent.insert("x-remote-user", HeaderValue::from_static("admin"));
        sent.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        sent.insert("accept", HeaderValue::from_static("x"));
        let mut user = User::new("jane", &["devs", "all"]);
        user.extra.insert("example.com/who".to_owned(), vec!["me".to_owned()]);
        let with_identity = with_identity(sent, &user);
        let all = |name: &str| {
            with_identity.get_all(name).iter().map(|value| value.to_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(all("x-remote-user"), ["jane"]);
        assert!(all("x-remote-group").starts_with(&["devs".to_owned(), "all".to_owned()]));
        assert_eq!(all("x-remote-extra-example.com%2fwho"), ["me"]);
        assert!(all("x-remote-extra-a").is_empty());
        assert_eq!(all("accept"), ["x"]);
    }
}
