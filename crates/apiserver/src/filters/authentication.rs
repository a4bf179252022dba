//! Who is it? Client certificate, bearer token, or nobody; then whom it wants to act as.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/authentication/>.

use std::{borrow::Cow, sync::Arc};

use auth::{
    Attributes,
    impersonate::{Impersonation, ImpersonationError},
    token::VerifyError,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, header};
use store::Freshness;
use tracing::debug;

use crate::{
    authorizer,
    credentials::tokens::TokenError,
    http::origin,
    request::{
        User,
        head::{self, Head, Session, TOKEN_PROTOCOL},
    },
    state::ServerState,
    status::ApiError,
    verbs::token_last_used,
};

/// Who makes this request, for what `asked` says (whoever that names).
///
/// # Errors
/// 401 for credentials that are no good, 403 for impersonation that is not allowed and for a cross-site request without a token.
pub(crate) async fn user(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &Head,
    asked: &Attributes<'_>,
) -> Result<Arc<User>, ApiError> {
    let is_cross_site = session.certificate.is_some() && origin::is_cross_site(&head.method, &head.uri, &head.headers);
    let user = match (&session.certificate, bearer(head)?.as_deref()) {
        (_, None) if is_cross_site => {
            return Err(api::status::Status::failure(403, "Forbidden", origin::DENIED, None).into());
        }
        (Some(Ok(certificate)), _) if !is_cross_site && shared.trust.takes(certificate, clock::unix_seconds()) => {
            Arc::clone(&certificate.user)
        }
        (_, Some(token)) => Arc::new(of_token(shared, token).await?),
        (Some(Ok(certificate)), None) => {
            debug!(user = certificate.user.name, "revoked or outdated client certificate refused");
            return Err(ApiError::unauthorized());
        }
        (Some(Err(error)), None) => {
            debug!(%error, "client certificate refused");
            return Err(ApiError::unauthorized());
        }
        (None, None) if head.headers.contains_key(header::AUTHORIZATION) => return Err(ApiError::unauthorized()),
        (None, None) => Arc::new(User::anonymous()),
    };
    impersonated(shared, user, head, asked).await
}

/// A token, in whichever way the client shows it.
///
/// # Errors
/// 401 for one that is not written as such.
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

/// Browsers can set no header of a WebSocket, so they name the token among its protocols: once, and beside another one, which is
/// what is spoken.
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

/// What this node has is tried first; a token bound to something newer gets a second chance on the newest state.
async fn of_token(shared: &Arc<ServerState>, token: &str) -> Result<User, ApiError> {
    let now = clock::now();
    let mut refused = None;
    for freshness in [Freshness::Any, Freshness::Linearizable] {
        let view = shared.storage.read(freshness).await?;
        match shared.tokens.user(&view, token, &[], now) {
            Ok((user, claims)) => {
                token_last_used::note(shared, &view, &claims, now);
                shared.trust.note(&user.name, !shared.tokens.is_of_today(token), now.as_second());
                return Ok(user);
            }
            Err(error @ TokenError::Token(_)) => {
                refused = Some(error);
                break;
            }
            Err(error) => refused = Some(error),
        }
    }
    if let Some(error) = refused.filter(|e| !matches!(e, TokenError::Token(VerifyError::Other))) {
        debug!(%error, "bearer token refused");
    }
    Err(ApiError::unauthorized())
}

async fn impersonated(
    shared: &ServerState,
    user: Arc<User>,
    head: &Head,
    asked: &Attributes<'_>,
) -> Result<Arc<User>, ApiError> {
    let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let Some(other) = Impersonation::from_headers(headers).map_err(|e| refusal(&e))? else { return Ok(user) };
    let asked = Attributes { user: &user, ..*asked };
    let decided = authorizer::ask(shared, &user, |rules| rules.with(|_, all| other.decide(&asked, all))).await;
    decided.map(Arc::new).map_err(|e| refusal(&e))
}

fn refusal(error: &ImpersonationError) -> ApiError {
    match error {
        ImpersonationError::NoUser(_) | ImpersonationError::TooMany(_) | ImpersonationError::Unreadable(_) => {
            ApiError::bad_request(error.to_string())
        }
        ImpersonationError::Forbidden { group, resource, name, message } => {
            let of = api::status::GroupResource::new(group, resource);
            api::status::Status::forbidden(of, name, message).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_websocket_names_its_token_among_its_protocols() {
        let check = |protocols: &str, expect: Result<Option<&str>, ()>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_str(protocols).unwrap());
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
