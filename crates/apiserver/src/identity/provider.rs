//! Fetches an OpenID Connect provider's keys, and verifies tokens with them.
//!
//! Keys are fetched when a token first needs them, so the provider can run in the cluster and start after the API. While
//! it is unreachable, the last keys stay in use. See <https://openid.net/specs/openid-connect-discovery-1_0.html>.

use std::sync::Arc;
use std::time::Duration;

use api_json::Value;
use auth::User;
use auth::oidc::{Jwt, KeySet, SignatureError};
use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::egress::{TlsOptions, webhook};
use crate::state::ServerState;
use crate::state::access::{IssuerKeys, Provider};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum time between fetches. Anyone can send a token with an unknown key.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);

/// Keys are fetched again at this age, so that a key that the provider withdrew stops working.
const MAX_KEY_AGE: Duration = Duration::from_secs(600);

/// How long a verified token is cached, as upstream.
const USER_TTL: Duration = Duration::from_secs(10);

/// Returns the user of a token that names this provider as its issuer.
pub(super) async fn authenticate(
    shared: &Arc<ServerState>,
    provider: &Arc<Provider>,
    token: &str,
    jwt: &Jwt<'_>,
) -> Result<User, String> {
    if let Some(user) = provider.users.get(token) {
        return Ok(user);
    }

    // Checked first, so that an expired token causes no fetch.
    let now = clock::unix_seconds();
    provider.issuer.check_validity(jwt, now)?;

    let known = provider.keys.lock().clone();
    match known.as_ref().map_or(Err(SignatureError::NoKey), |known| known.keys.verify(jwt)) {
        // The provider may have rotated its keys.
        Err(SignatureError::NoKey) => {
            refresh(shared, provider).await?.keys.verify(jwt).map_err(|error| error.to_string())?
        }
        result => result.map_err(|error| error.to_string())?,
    }

    // Old keys are refreshed in the background, so that a key that the provider has removed stops working.
    if known.is_some_and(|known| known.fetched.elapsed() > MAX_KEY_AGE) && provider.last_fetch.try_lock().is_ok() {
        let shared = shared.clone();
        let provider = provider.clone();
        tokio::spawn(async move { refresh(&shared, &provider).await });
    }

    let user = provider.issuer.user(jwt, now)?;
    // Cache the user only if the token outlasts the cache entry.
    if provider.issuer.check_validity(jwt, now + USER_TTL.as_secs().cast_signed()).is_ok() {
        provider.users.insert(token, user.clone(), USER_TTL);
    }
    Ok(user)
}

/// Returns the provider's discovery document and keys, and fetches them if they are unknown.
pub(crate) async fn published(shared: &ServerState, provider: &Provider) -> Result<Arc<IssuerKeys>, String> {
    let known = provider.keys.lock().clone();
    match known {
        Some(known) => Ok(known),
        None => refresh(shared, provider).await,
    }
}

/// Returns the result of a fetch that ends after this call. Concurrent callers share one.
async fn refresh(shared: &ServerState, provider: &Provider) -> Result<Arc<IssuerKeys>, String> {
    let called = Instant::now();
    let mut last = provider.last_fetch.lock().await;
    if last.as_ref().is_none_or(|(ended, _)| *ended < called) {
        if let Some((ended, _)) = &*last {
            tokio::time::sleep_until(*ended + FETCH_INTERVAL).await;
        }

        let error = fetch(shared, provider).await.map(|keys| *provider.keys.lock() = Some(Arc::new(keys))).err();
        let issuer = &provider.issuer.url;
        // Log only when the outcome changes.
        match (&error, last.as_ref().map(|(_, before)| before.is_some())) {
            (Some(error), None | Some(false)) => warn!(issuer, error, "failed to fetch an identity provider's keys"),
            (None, None | Some(true)) => info!(issuer, "fetched an identity provider's keys"),
            _ => {}
        }
        *last = Some((Instant::now(), error));
    }

    let error = last.as_ref().and_then(|(_, error)| error.clone());
    let keys = provider.keys.lock().clone().filter(|_| error.is_none());
    keys.ok_or_else(|| format!("cannot fetch the issuer's keys: {}", error.unwrap_or_default()))
}

async fn fetch(shared: &ServerState, provider: &Provider) -> Result<IssuerKeys, String> {
    let get = async |url: &str| {
        let response = call(shared, provider, url, Request::default()).await?;
        webhook::successful(response).map_err(|why| format!("{url}: {why}"))
    };

    let url = &provider.issuer.discovery_url;
    let metadata: Value =
        serde_json::from_slice(&get(url).await?).map_err(|error| format!("{url} is not JSON: {error}"))?;
    if metadata["issuer"] != provider.issuer.url.as_str() {
        return Err(format!(
            "the provider calls itself {}, but issuer.url is {:?}",
            metadata["issuer"], provider.issuer.url
        ));
    }

    let url = metadata["jwks_uri"].as_str().unwrap_or_default();
    let keys = KeySet::parse(&get(url).await?).map_err(|why| format!("{url}: {why}"))?;
    Ok(IssuerKeys { metadata, keys, fetched: Instant::now() })
}

/// Sends a request to one of the provider's endpoints.
pub(crate) async fn call(
    shared: &ServerState,
    provider: &Provider,
    url: &str,
    mut request: Request<Bytes>,
) -> Result<(StatusCode, Bytes), String> {
    let issuer = &provider.issuer;
    *request.uri_mut() = reachable(url, &issuer.url, &issuer.discovery_url)?;
    let trust = TlsOptions { ca_bundle: issuer.certificate_authority.as_bytes(), ..TlsOptions::default() };
    webhook::fetch(shared, trust, request, REQUEST_TIMEOUT).await
}

/// Returns the URL to call for one of the provider's endpoints. A provider in the cluster advertises its public name,
/// which nodes may be unable to resolve. If discovery goes through its Service, so do the other requests to that name.
fn reachable(url: &str, issuer: &str, discovery: &str) -> Result<Uri, String> {
    let parse = |url: &str| {
        let parsed = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        parsed.ok_or_else(|| format!("the provider's endpoint {url:?} is not an https URL"))
    };

    let mut parts = parse(url)?.into_parts();
    let issuer = parse(issuer)?;
    let discovery = parse(discovery)?;
    if parts.authority.as_ref() == issuer.authority() && discovery.host().and_then(webhook::service_of).is_some() {
        parts.authority = discovery.authority().cloned();
    }
    Uri::from_parts(parts).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn provider_in_the_cluster_is_reached_through_its_service() {
        for (url, discovery, expect) in [
            ("https://id.test/keys", "https://dex.auth.svc:5556/d", Some("https://dex.auth.svc:5556/keys")),
            ("https://cdn.test/keys", "https://dex.auth.svc:5556/d", Some("https://cdn.test/keys")),
            ("https://id.test/keys", "https://other.test/d", Some("https://id.test/keys")),
            ("http://id.test/keys", "https://id.test/d", None),
        ] {
            let found = reachable(url, "https://id.test/dex", discovery).ok().map(|uri| uri.to_string());
            assert_eq!(found.as_deref(), expect, "{url}");
        }
    }
}
