//! Selects the backend and endpoint of a request: canaries, session affinity and hashing.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response};
use ingress_routes::Backend;
use ingress_routes::options::Canary;

use super::BackendRequest;
use crate::headers::cookie;
use crate::observe::Served;
use crate::upstreams::{Preference, Upstream, stable_hash};

impl BackendRequest<'_> {
    pub(super) fn choose_backend(&self, headers: &HeaderMap) -> Option<&Backend> {
        let primary = self.found.rule.choose(|total| rand::random_range(0..total))?;
        let Some(canary) = &self.found.rule.canary else { return Some(primary) };

        let upstreams = self.state.upstreams.load();
        let of_primary = upstreams.get(&primary.service, &primary.port);
        let of_canary = upstreams.get(&canary.backend.service, &canary.backend.port);
        let is_down = of_canary.as_ref().is_none_or(|upstream| upstream.endpoints().is_empty());

        let session = self.session(headers);
        let has_session =
            |upstream: &Upstream| upstream.endpoints().iter().any(|endpoint| Some(endpoint.id) == session);
        if is_down && canary.backend.external.is_none() || of_primary.as_deref().is_some_and(has_session) {
            return Some(primary);
        }

        let (weight, total) = canary.weight;
        let is_diverted = of_canary.as_deref().is_some_and(has_session)
            || requests_canary(canary, headers).unwrap_or_else(|| rand::random_range(0..total.max(1)) < weight);
        Some(if is_diverted { &canary.backend } else { primary })
    }

    /// Returns the endpoint that the affinity cookie names.
    fn session(&self, headers: &HeaderMap) -> Option<u64> {
        u64::from_str_radix(cookie(headers, &self.options.affinity.as_ref()?.cookie)?, 16).ok()
    }

    pub(super) fn preference<B>(&self, request: &Request<B>) -> Preference {
        let hashed = || Some(Preference::Hash(stable_hash(&self.expand(self.options.hash_by.as_ref()?, request))));
        self.session(request.headers()).map(Preference::Endpoint).or_else(hashed).unwrap_or_default()
    }

    /// Sets the cookie, unless the client already has it for the endpoint that responded.
    pub(super) fn set_affinity_cookie<B>(&self, preference: Preference, response: &mut Response<B>) {
        let (Some(affinity), Some(Served { endpoint, .. })) = (&self.options.affinity, response.extensions().get())
        else {
            return;
        };
        let secure = if self.origin.secure && !affinity.attributes.contains("; Secure") { "; Secure" } else { "" };
        let value =
            HeaderValue::try_from(format!("{}={endpoint:016x}{}{secure}", affinity.cookie, affinity.attributes));
        if let (Ok(value), false) = (value, matches!(preference, Preference::Endpoint(id) if id == *endpoint)) {
            response.headers_mut().append(header::SET_COOKIE, value);
        }
    }
}

/// Returns the choice that a request's header or cookie makes.
fn requests_canary(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let choice = |value: &str| ["never", "always"].iter().position(|word| *word == value).map(|at| at == 1);
    let by_header = headers.get(&canary.header).and_then(|value| match canary.header_value.as_str() {
        "" => choice(value.to_str().ok()?),
        expected => (value == expected).then_some(true),
    });
    by_header.or_else(|| choice(cookie(headers, &canary.cookie).filter(|_| !canary.cookie.is_empty())?))
}
