//! Selects the backend and endpoint of a request: canaries, session affinity and hashing.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response};
use ingress_core::Backend;
use ingress_core::options::Canary;

use super::BackendRequest;
use crate::headers::cookie;
use crate::observe::Served;
use crate::upstreams::{Preference, Upstream, stable_hash};

impl BackendRequest<'_> {
    /// Chooses one of the rule's backends by weight, or its canary. A client with a session stays where its endpoint
    /// is, and a canary without endpoints gets no requests.
    pub(super) fn choose_backend(&self, headers: &HeaderMap) -> Option<&Backend> {
        let primary = self.matched.rule.choose(|total| rand::random_range(0..total))?;
        let Some(canary) = &self.matched.rule.canary else { return Some(primary) };

        let upstreams = self.state.upstreams.load();
        let of_primary = upstreams.get(&primary.service, &primary.port);
        let of_canary = upstreams.get(&canary.backend.service, &canary.backend.port);
        let is_canary_down = of_canary.as_ref().is_none_or(|upstream| upstream.endpoints().is_empty());

        let session = self.session(headers);
        let has_session =
            |upstream: &Upstream| upstream.endpoints().iter().any(|endpoint| Some(endpoint.id) == session);
        if (is_canary_down && canary.backend.external.is_none()) || of_primary.as_deref().is_some_and(has_session) {
            return Some(primary);
        }

        let (weight, total) = canary.weight;
        let is_diverted = of_canary.as_deref().is_some_and(has_session)
            || requests_canary(canary, headers).unwrap_or_else(|| rand::random_range(0..total.max(1)) < weight);
        Some(if is_diverted { &canary.backend } else { primary })
    }

    /// Returns the endpoint that the affinity cookie names.
    fn session(&self, headers: &HeaderMap) -> Option<u64> {
        let affinity = self.options.affinity.as_ref()?;
        u64::from_str_radix(cookie(headers, &affinity.cookie)?, 16).ok()
    }

    pub(super) fn preference<B>(&self, request: &Request<B>) -> Preference {
        if let Some(endpoint) = self.session(request.headers()) {
            return Preference::Endpoint(endpoint);
        }

        match &self.options.hash_by {
            Some(key) => Preference::Hash(stable_hash(&self.expand(key, request))),
            None => Preference::RoundRobin,
        }
    }

    /// Sets the cookie, unless the client already has it for the endpoint that responded.
    pub(super) fn set_affinity_cookie<B>(&self, preference: Preference, response: &mut Response<B>) {
        let Some(affinity) = &self.options.affinity else { return };
        let Some(Served { endpoint, .. }) = response.extensions().get() else { return };
        if matches!(preference, Preference::Endpoint(id) if id == *endpoint) {
            return;
        }

        let secure = if self.origin.secure && !affinity.attributes.contains("; Secure") { "; Secure" } else { "" };
        let cookie = format!("{}={endpoint:016x}{}{secure}", affinity.cookie, affinity.attributes);
        if let Ok(value) = HeaderValue::try_from(cookie.into_bytes()) {
            response.headers_mut().append(header::SET_COOKIE, value);
        }
    }
}

/// Returns the choice that a request's header or cookie makes.
fn requests_canary(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let choice = |value: &str| match value {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    };

    let by_header = headers.get(&canary.header).and_then(|value| match canary.header_value.as_str() {
        "" => choice(value.to_str().ok()?),
        expected => (value == expected).then_some(true),
    });
    if by_header.is_some() || canary.cookie.is_empty() {
        return by_header;
    }

    choice(cookie(headers, &canary.cookie)?)
}
