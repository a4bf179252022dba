//! Authenticates a request by client certificate, by bearer token or as anonymous, then applies impersonation.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authentication/>.

mod anonymous;
mod client_certificate;
mod dashboard_session;
mod external_token;
mod service_account;

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use auth::certificate::Certificate;
use auth::user::CertificateError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use http::{HeaderMap, header};

use crate::credentials::client_certificates::RequestLifetime;
use crate::credentials::presented::PresentedCredential;
use crate::credentials::session_token::SessionToken;
use crate::http::origin;
use crate::request::User;
use crate::request::head::{self, Head, Session, TOKEN_PROTOCOL};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::verbs::token_use::StaleToken;

/// The authenticators, in the order in which they are tried. To add one, add a file beside them and an entry here.
const AUTHENTICATORS: &[Authenticator] = &[
    client_certificate::authenticate,
    dashboard_session::authenticate,
    service_account::authenticate,
    external_token::authenticate,
    anonymous::authenticate,
];

type Authenticator = for<'a> fn(&'a Arc<ServerState>, &'a Credentials<'a>) -> BoxFuture<'a, Outcome>;

/// `Ok(None)` passes the request to the next authenticator. An error ends the chain.
type Outcome = Result<Option<Arc<User>>, ApiError>;

/// The credentials that a request presents.
struct Credentials<'a> {
    /// The connection's client certificate. `None` for a cross-site request, because browsers attach it on their own.
    certificate: Option<&'a Result<Certificate, CertificateError>>,
    /// The bearer token, from the `Authorization` header or a WebSocket subprotocol.
    token: Option<&'a str>,
    head: &'a Head,
    /// An output for the audit record, which begins only after authentication.
    stale_token: &'a OnceLock<StaleToken>,
}

/// Returns the user from the first authenticator that accepts the request.
///
/// # Errors
/// 401 if no authenticator accepts it, and 403 for a cross-site request without a token.
pub(super) async fn user(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    stale_token: &OnceLock<StaleToken>,
) -> Result<Arc<User>, ApiError> {
    let token = bearer(head)?;
    // A browser presents its certificate to this server whichever page makes the request.
    let is_cross_site = session.certificate.is_some() && origin::is_cross_site(&head.method, &head.uri, &head.headers);
    if is_cross_site && token.is_none() {
        return Err(api::status::Status::failure(403, "Forbidden", origin::DENIED, None).into());
    }

    let certificate = session.certificate.as_ref().filter(|_| !is_cross_site);
    let credentials = Credentials { certificate, token: token.as_deref(), head, stale_token };

    for authenticate in AUTHENTICATORS {
        if let Some(user) = authenticate(shared, &credentials).await? {
            return Ok(user);
        }
    }
    Err(ApiError::unauthorized())
}

/// Returns the credential that authenticated `caller`. `authority` is the oldest API CA before that happened.
pub(crate) fn presented(session: &Session, head: &Head, caller: &Arc<User>, authority: &[u8]) -> PresentedCredential {
    if let Some(certificate) = session.certificate().filter(|certificate| Arc::ptr_eq(&certificate.user, caller)) {
        return PresentedCredential::Certificate(certificate.clone());
    }

    let text = bearer(head).ok().flatten().unwrap_or_default();
    match SessionToken::parse(&text) {
        Some(token) => PresentedCredential::Session(token),
        None => PresentedCredential::Token { text: text.into_owned(), authority: authority.to_vec() },
    }
}

/// Returns the lifetime of a request that was authenticated with `credential`.
pub(crate) fn lifetime(shared: &Arc<ServerState>, credential: Arc<PresentedCredential>) -> RequestLifetime {
    match &*credential {
        PresentedCredential::Session(token) => {
            shared.request_lifetime(None).in_session(dashboard_session::check(shared.clone(), token.clone()))
        }
        _ => shared.request_lifetime(Some(credential)),
    }
}

/// Returns the bearer token from the `Authorization` header or the WebSocket subprotocols.
///
/// # Errors
/// 401 if the token is malformed.
fn bearer(head: &Head) -> Result<Option<Cow<'_, str>>, ApiError> {
    match in_header(head) {
        Some(token) => Ok(Some(token.into())),
        None if head::is_websocket(head) => Ok(in_protocols(&head.headers)?.map(Cow::Owned)),
        None => Ok(None),
    }
}

fn in_header(head: &Head) -> Option<&str> {
    let (scheme, token) = head.text(header::AUTHORIZATION)?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

/// Returns the bearer token in the WebSocket subprotocols, where browsers pass it because they cannot set headers.
/// Fails with 401 unless a token is well-formed, appears once, and comes with a real subprotocol.
fn in_protocols(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let all = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let named = all.flat_map(|value| value.split(',')).map(str::trim);
    let (tokens, others): (Vec<_>, Vec<_>) = named.partition(|name| name.starts_with(TOKEN_PROTOCOL));

    let [token] = tokens.as_slice() else {
        return if tokens.is_empty() { Ok(None) } else { Err(ApiError::unauthorized()) };
    };

    let decoded = URL_SAFE_NO_PAD.decode(&token[TOKEN_PROTOCOL.len()..]).ok();
    let text = decoded.and_then(|bytes| String::from_utf8(bytes).ok()).filter(|text| !text.is_empty());
    text.filter(|_| !others.is_empty()).map(Some).ok_or_else(ApiError::unauthorized)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn reads_token_from_websocket_subprotocols() {
        let check = |protocols: &str, expect: Result<Option<&str>, ()>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_bytes(protocols.as_bytes()).unwrap());
            let found = in_protocols(&headers).map_err(drop);
            assert_eq!(found, expect.map(|token| token.map(str::to_owned)), "{protocols}");
        };
        let one = "base64url.bearer.authorization.k8s.io.YS5iLmM";
        check("v5.channel.k8s.io", Ok(None));
        check(&format!("v5.channel.k8s.io, {one}"), Ok(Some("a.b.c")));
        check(&format!("{one},v5.channel.k8s.io"), Ok(Some("a.b.c")));
        check(one, Err(()));
        check(&format!("{one}, {one}, v5.channel.k8s.io"), Err(()));
        check("base64url.bearer.authorization.k8s.io.?, v5.channel.k8s.io", Err(()));
        check("base64url.bearer.authorization.k8s.io., v5.channel.k8s.io", Err(()));
    }
}
