//! Runs Traefik's Middlewares: in order on the request, and then in reverse on the response.

mod error_page;
mod forward_auth;
mod headers;
mod urls;

use std::net::{IpAddr, Ipv6Addr};

use http::{HeaderValue, Response, StatusCode};
use ingress_core::Name;
use ingress_core::options::{AddressStrategy, Allowlist, ErrorPage, Headers, LimitKey, PatternWork, Step, TooMuchWork};
pub(super) use urls::apply_unordered_prefixes;

use super::access::{ADDRESS_DENIED, Grant};
use super::exchange::TOO_LARGE;
use super::forward::Delivery;
use super::phases::{EarlyResponse, Head, over_limit, respond_if};
use super::{BackendRequest, ErrorResponse};
use crate::body::{self, Body};
use crate::limits::Active;
use crate::upstreams::stable_hash;

impl From<TooMuchWork> for ErrorResponse {
    fn from(TooMuchWork: TooMuchWork) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, "the request is too long for a Middleware's regular expression")
    }
}

/// A request on its way through the steps.
#[derive(Default)]
struct Passage<'a> {
    head: Head,
    /// The announced size of the body, in bytes.
    body_size: u64,
    /// Whether a step removed the whole path, which `head` shows as `/`.
    is_path_empty: bool,
    work: PatternWork,
    /// In the order of the steps that the request has passed.
    on_response: Vec<ResponseAction<'a>>,
}

enum ResponseAction<'a> {
    Headers { step: &'a Headers, allowed_origin: Option<HeaderValue> },
    Cookies { names: &'a [String], values: Vec<HeaderValue> },
    ErrorPage { step: &'a ErrorPage, head: Box<Head> },
    HoldUntilSent(Active),
}

impl<'a> BackendRequest<'a> {
    pub(super) async fn run_steps(&self, head: Head, delivery: Delivery<'_>) -> Response<Body> {
        let mut passage = Passage { head, body_size: delivery.size(), ..Passage::default() };
        let response = match self.pass(&self.options.steps, &mut passage).await {
            Ok(()) => self.dispatch(&mut passage.head, delivery).await,
            Err(early) => *early,
        };

        self.unwind(passage.on_response, response).await
    }

    /// Runs the steps up to the last access check, without forwarding the request.
    pub(super) async fn check_steps(&self, head: Head) -> Result<(), EarlyResponse> {
        let Some(last) = self.options.steps.iter().rposition(Step::is_access_check) else { return Ok(()) };

        let mut passage = Passage { head, ..Passage::default() };
        match self.pass(&self.options.steps[..=last], &mut passage).await {
            Ok(()) => Ok(()),
            Err(early) => Err(self.unwind(passage.on_response, *early).await.into()),
        }
    }

    /// Runs the steps on the request, and records what they must do to the response. `Err` is the response of a step
    /// that ends the request.
    async fn pass(&self, steps: &'a [Step], passage: &mut Passage<'a>) -> Result<(), EarlyResponse> {
        for (position, step) in steps.iter().enumerate() {
            match step {
                Step::BasicAuth(basic) => {
                    let mut grant = Grant::default();
                    self.check_password(basic, &passage.head, &mut grant).await?;
                    grant.apply(passage.head.headers_mut());
                }
                Step::ForwardAuth(auth) => self.forward_auth(auth, passage).await?,
                Step::Allowlist(list) => self.check_allowlist(list, &passage.head)?,
                Step::AllowedHosts(hosts) => self.check_host(hosts)?,
                Step::DeniedEscapes(escapes) => urls::check_escapes(escapes, &passage.head)?,
                Step::BodyLimit(bytes) if passage.body_size > *bytes => return Err(TOO_LARGE.into()),
                Step::BodyLimit(_) => {}
                Step::Redirect(redirect) => respond_if(self.url_redirect(redirect, passage)?)?,
                Step::Path(edit) => passage.edit_path(edit)?,
                Step::Headers(step) => respond_if(passage.edit_headers(step)?)?,
                Step::ErrorPage(step) => {
                    passage.on_response.push(ResponseAction::ErrorPage { step, head: passage.head.clone().into() });
                }
                Step::Limit(key, limits) => {
                    // Each step counts separately.
                    let Name { namespace, name } = &self.matched.rule.object.name;
                    let owner = Name { namespace: namespace.clone(), name: format!("{name}/{position}") };

                    let active = self.state.limiter.admit(&owner, self.limit_key(key, &passage.head), limits);
                    let active = active.ok_or_else(|| over_limit(limits))?;
                    if limits.concurrent.is_some() {
                        passage.on_response.push(ResponseAction::HoldUntilSent(active));
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies the recorded actions to the response, last one first.
    async fn unwind(&self, mut actions: Vec<ResponseAction<'_>>, mut response: Response<Body>) -> Response<Body> {
        while let Some(action) = actions.pop() {
            match action {
                ResponseAction::Headers { step, allowed_origin } => {
                    headers::edit_response(step, allowed_origin, self.origin.secure, response.headers_mut());
                }
                ResponseAction::Cookies { names, values } => {
                    forward_auth::set_cookies(names, values, response.headers_mut())
                }
                ResponseAction::ErrorPage { step, head } => {
                    let status = response.status().as_u16();
                    response = self.error_page(step, *head, status).await.unwrap_or(response);
                }
                ResponseAction::HoldUntilSent(active) => response = response.map(|body| body::until_sent(body, active)),
            }
        }
        response
    }

    fn select_address(&self, strategy: &AddressStrategy, head: &Head) -> Option<IpAddr> {
        // Only a trusted proxy's list of hops can be believed.
        if !self.origin.is_forwarded {
            return strategy.select(self.origin.address, std::iter::empty());
        }

        let hops = crate::headers::list(head.headers(), crate::headers::ORIGINAL_FORWARDED_FOR).rev();
        strategy.select(self.origin.address, hops)
    }

    fn check_allowlist(&self, list: &Allowlist, head: &Head) -> Result<(), ErrorResponse> {
        let address = self.select_address(&list.strategy, head);
        if address.is_some_and(|address| list.ranges.iter().any(|range| range.contains(&address))) {
            return Ok(());
        }

        let ErrorResponse(default, message) = ADDRESS_DENIED;
        Err(ErrorResponse(StatusCode::from_u16(list.status).unwrap_or(default), message))
    }

    fn check_host(&self, hosts: &[String]) -> Result<(), ErrorResponse> {
        if hosts.iter().any(|host| host.as_bytes().eq_ignore_ascii_case(self.authority.as_bytes())) {
            return Ok(());
        }

        // This is Traefik's status.
        Err(ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "this host is not in allowedHosts"))
    }

    /// The limiter counts by address, so other keys are hashed into one. Requests without a key share a bucket.
    fn limit_key(&self, key: &LimitKey, head: &Head) -> IpAddr {
        let text = match key {
            LimitKey::Address(strategy) => {
                return self.select_address(strategy, head).unwrap_or(Ipv6Addr::UNSPECIFIED.into());
            }
            LimitKey::Header(name) => {
                head.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
            }
            LimitKey::Host => self.host,
        };

        Ipv6Addr::from_bits(u128::from(stable_hash(text)) << 64).into()
    }
}
