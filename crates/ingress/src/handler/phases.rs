//! The order in which a routed request is redirected, checked, changed and forwarded.
//!
//! nginx responds to preflights and redirects before it checks access, and checks access on the request as the client
//! sent it. Traefik's Middlewares follow in their own order, on the request as the backend would get it.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response, StatusCode};
use ingress_core::options::{Limits, Summary};
use ingress_core::source::{Dialect, Filter, ToHttps};

use super::access::Grant;
use super::cors::CorsDecision;
use super::forward::Delivery;
use super::{BackendRequest, ErrorResponse, HTTPS, local_response, redirect};
use crate::body::{self, Body};
use crate::headers::{self, OriginText};
use crate::limits::Active;
use crate::request_body::RequestBody;

/// ingress-nginx's default `Strict-Transport-Security`.
static HSTS: HeaderValue = HeaderValue::from_static("max-age=31536000; includeSubDomains");

/// A request without its body.
pub(super) type Head = Request<()>;

/// The response to a request that does not go on to its backend.
pub(super) type EarlyResponse = Box<Response<Body>>;

impl From<ErrorResponse> for EarlyResponse {
    fn from(error: ErrorResponse) -> Self {
        Self::new(error.into())
    }
}

pub(super) fn respond_if(response: Option<Response<Body>>) -> Result<(), EarlyResponse> {
    response.map_or(Ok(()), |response| Err(response.into()))
}

pub(super) fn over_limit(limits: &Limits) -> ErrorResponse {
    ErrorResponse(StatusCode::from_u16(limits.status).unwrap_or(StatusCode::TOO_MANY_REQUESTS), "too many requests")
}

impl BackendRequest<'_> {
    pub(super) async fn serve(&self, head: &mut Head, body: RequestBody) -> Response<Body> {
        let delivery = self.delivery(head, body);
        let cors = CorsDecision::of(self.filters(), head, self.dialect());
        let mut response = self.run_phases(head, delivery, cors.as_ref()).await.unwrap_or_else(|early| *early);

        // Unlike the filters of a route, a snippet also applies to the proxy's own responses.
        if self.matched.rule.object.is_ingress {
            headers::change_response(&mut response, self.filters());
        }

        if self.client.secure && self.dialect() == Dialect::Nginx && !self.state.table.load().settings.omits_hsts {
            response.headers_mut().entry(header::STRICT_TRANSPORT_SECURITY).or_insert_with(|| HSTS.clone());
        }

        match cors {
            Some(cors) => cors.apply(response),
            None => response,
        }
    }

    pub(super) fn dialect(&self) -> Dialect {
        self.matched.rule.object.routing.map(|routing| routing.dialect).unwrap_or_default()
    }

    /// Returns the rule's filters, except those that only restate its steps.
    pub(super) fn filters(&self) -> impl Iterator<Item = &Filter> {
        self.matched.rule.filters.iter().filter(|filter| self.options.summary.is_none() || !Summary::includes(filter))
    }

    /// Runs the checks in order and then forwards the request. `Err` is a response that ends the request early, such as
    /// a redirect or a denial.
    async fn run_phases(
        &self,
        head: &mut Head,
        delivery: Delivery<'_>,
        cors: Option<&CorsDecision>,
    ) -> Result<Response<Body>, EarlyResponse> {
        let mut grant = Grant::default();
        self.check_listener_certificate(&mut grant)?;
        self.check_certificate(head, &mut grant)?;

        let preflight = cors.and_then(CorsDecision::preflight);
        if self.dialect() == Dialect::Nginx {
            delivery.check_size(self.matched.rule.body_limit)?;
            respond_if(preflight.or_else(|| self.own_response(head)).or_else(|| self.https_redirect(head)))?;
        } else {
            self.check_address()?;
            respond_if(self.https_redirect(head).or(preflight))?;
        }

        let concurrency_slot = self.check_limits()?;
        // The rare phases are boxed, so that they do not enlarge the future of every request.
        if !self.matched.guards.is_empty() {
            Box::pin(self.check_guards(head)).await?;
        }
        self.check_access(head, &mut grant).await?;

        self.prepare_headers(head, &grant);
        let mut response = if self.options.steps.is_empty() {
            self.dispatch(head, delivery).await
        } else {
            Box::pin(self.run_steps(std::mem::take(head), delivery)).await
        };

        grant.add_cookies(&mut response);
        Ok(match concurrency_slot {
            Some(concurrency_slot) => response.map(|body| body::until_sent(body, concurrency_slot)),
            None => response,
        })
    }

    /// Returns the response of a rule that needs no backend.
    pub(super) fn own_response(&self, head: &Head) -> Option<Response<Body>> {
        match &self.options.redirect {
            Some((status, location)) => Some(redirect::to(*status, &self.expand(location, head))),
            None => redirect::to_app_root(self.matched, self.origin, &self.authority).or_else(|| {
                local_response(&self.matched.rule.filters, self.origin, self.host, head.uri(), self.matched)
            }),
        }
    }

    /// Returns a redirect to HTTPS, or `None` if the request needs none at this point.
    fn https_redirect(&self, head: &Head) -> Option<Response<Body>> {
        // Only Traefik asks for a password over plain HTTP if its steps are in that order. A guard must not.
        let is_left_to_step = self.dialect() == Dialect::Traefik
            && self.options.summary.is_some_and(|summary| summary.redirects)
            && self.matched.guards.is_empty();
        if self.origin.secure || is_left_to_step {
            return None;
        }

        let redirects = match self.matched.to_https {
            ToHttps::Never => false,
            ToHttps::Always => true,
            ToHttps::WithCertificate => self.state.certificate(self.client.gateway, HTTPS, self.host).is_some(),
        };

        redirects.then(|| redirect::to_https(self.host, head.uri()))
    }

    /// Returns a value to hold until the response is sent, if concurrent requests are limited.
    fn check_limits(&self) -> Result<Option<Active>, ErrorResponse> {
        if self.options.summary.is_some() {
            return Ok(None);
        }

        let limits = &self.options.limits;
        let active = self.state.limiter.admit(&self.matched.rule.object.name, self.origin.address, limits);
        let active = active.ok_or_else(|| over_limit(limits))?;
        Ok(limits.concurrent.is_some().then_some(active))
    }

    /// Runs the access checks of the other rules that protect the path.
    async fn check_guards(&self, head: &Head) -> Result<(), EarlyResponse> {
        for rule in &self.matched.guards {
            let matched = self.matched.with_rule(rule);
            let guard = BackendRequest {
                matched: &matched,
                options: &rule.object.options,
                authority: self.authority.clone(),
                ..*self
            };

            let mut grant = Grant::default();
            guard.check_certificate(head, &mut grant)?;
            guard.check_access(head, &mut grant).await?;

            let mut head = head.clone();
            guard.prepare_headers(&mut head, &grant);
            guard.check_steps(head).await?;
        }
        Ok(())
    }

    pub(super) fn origin_text(&self) -> OriginText {
        // Each request from a trusted proxy can have another origin.
        if self.origin.is_forwarded {
            return OriginText::of(self.origin);
        }
        self.client.origin_text.get_or_init(|| OriginText::of(self.origin)).clone()
    }

    /// Sets the headers that the backend gets: the forwarding headers, the configured ones, and those of `grant`.
    fn prepare_headers(&self, head: &mut Head, grant: &Grant) {
        let configured = match self.options.summary {
            Some(_) => HeaderMap::new(),
            None => self.expand_headers(&self.options.request_headers, head),
        };

        // This comes first, so that `Connection` cannot remove a header that the proxy sets.
        let outgoing = head.headers_mut();
        headers::strip_request(outgoing);
        outgoing.insert(header::HOST, self.authority.clone());
        headers::set_forwarded(outgoing, self.origin, self.origin_text(), &self.authority);
        headers::replace(outgoing, &configured);
        grant.apply(outgoing);
    }
}
