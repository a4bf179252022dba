//! Proxies a request to an extension API server. The user's identity is passed in headers, which the server trusts
//! because of the front proxy certificate.
//!
//! See <https://kubernetes.io/docs/tasks/extend-kubernetes/configure-aggregation-layer/>.

use std::sync::Arc;

use auth::user::ANONYMOUS;
use http::{HeaderMap, HeaderName, Response, StatusCode, Version, header};
use hyper::{body::Incoming, upgrade::OnUpgrade};

use crate::{
    credentials::client_certificates::Lease,
    egress::dial,
    http::body::ReplyBody,
    request::{User, head::Head},
    response::header_value,
    state::{ServerState, api_services::Remote},
    status::ApiError,
    streams::proxy::{self, headers::Asked, relay},
};

/// Prefix of the identity headers. Only this server may set them.
const REMOTE: &str = "x-remote-";

/// Forwards the request and returns the extension server's response.
pub(crate) async fn answer(
    shared: &Arc<ServerState>,
    user: &User,
    head: &Head,
    remote: &Remote,
    (body, upgrade): (Incoming, Option<OnUpgrade>),
    lease: Lease,
) -> Result<Response<ReplyBody>, ApiError> {
    let kept = Arc::clone(&shared.streams.places).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let asked = Asked::of(&head.headers, upgrade.is_some());
    let wants = asked.upgrade.is_some();
    let mut request = http::Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.version_mut() = Version::HTTP_11;
    let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
    *request.uri_mut() = path.parse().map_err(|_| ApiError::bad_request("the request path is invalid"))?;
    *request.headers_mut() = told(asked.for_server(&remote.host()), user);
    let connection = remote.connect(shared).await.map_err(dial::unreachable)?;
    let mut response = proxy::send(shared, connection, request, kept).await?;
    let fields = std::mem::take(response.headers_mut());
    let (status, upgrades) = (response.status(), response.status() == StatusCode::SWITCHING_PROTOCOLS);
    let headers = proxy::headers::for_client(fields, upgrades, str::to_owned);
    let body = match (upgrades, upgrade.filter(|_| wants)) {
        (true, Some(client)) => relay::join(lease, client, response),
        (true, None) => return Err(dial::unreachable("the backend switched protocols without an upgrade request")),
        (false, _) => relay::body(lease, response),
    };
    let mut answer = Response::new(body);
    *answer.status_mut() = status;
    *answer.headers_mut() = headers;
    Ok(answer)
}

/// Replaces any identity headers from the client with those of `user`.
pub(crate) fn told(mut headers: HeaderMap, user: &User) -> HeaderMap {
    let forged: Vec<HeaderName> = headers.keys().filter(|name| name.as_str().starts_with(REMOTE)).cloned().collect();
    forged.iter().for_each(|name| _ = headers.remove(name));
    let mut add = |name: &str, value: &str| {
        if let Ok(name) = HeaderName::try_from(format!("{REMOTE}{name}")) {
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
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.!#$&'*+^`|~".contains(&byte);
    key.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn strips_forged_identity_headers() {
        let mut sent = HeaderMap::new();
        sent.insert("x-remote-user", HeaderValue::from_static("admin"));
        sent.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        sent.insert("accept", HeaderValue::from_static("x"));
        let mut user = User::new("jane", &["devs", "all"]);
        user.extra.insert("example.com/who".to_owned(), vec!["me".to_owned()]);
        let told = told(sent, &user);
        let all =
            |name: &str| told.get_all(name).iter().map(|value| value.to_str().unwrap().to_owned()).collect::<Vec<_>>();
        assert_eq!(all("x-remote-user"), ["jane"]);
        assert!(all("x-remote-group").starts_with(&["devs".to_owned(), "all".to_owned()]));
        assert_eq!(all("x-remote-extra-example.com%2fwho"), ["me"]);
        assert!(all("x-remote-extra-a").is_empty());
        assert_eq!(all("accept"), ["x"]);
    }
}
