//! Applies the filters of an admitted request, sends it to its backend, and relays the response.

use connection_budget::Source;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use ingress_core::Backend;
use ingress_core::source::{BackendProtocol, Dialect, Filter};
use tokio::time::timeout;

use super::cors::CorsDecision;
use super::exchange::{self, OutboundRequest, TIMED_OUT, TOO_LARGE, Transport};
use super::phases::Head;
use super::timeouts::{self, Timeouts};
use super::upgrade::{self, Upgrade};
use super::{BackendRequest, ErrorResponse, local_response, redirect, steps};
use crate::body::{self, Body, ForwardedBody};
use crate::pool::StreamSlot;
use crate::request_body::RequestBody;
use crate::upstreams::Preference;
use crate::{headers, spool};

const BAD_PATH: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "the rewritten path is invalid");
const BAD_BODY: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "the request's body is incomplete or malformed");

/// A request's body, and the choices that depend on its headers as the client sent them.
pub(super) struct Delivery<'a> {
    body: RequestBody,
    upgrade: Option<Upgrade>,
    accepts_trailers: bool,
    backend: Option<&'a Backend>,
    preference: Preference,
}

impl Delivery<'_> {
    /// Returns the announced size of the body in bytes, or zero if it is unknown.
    pub(super) fn size(&self) -> u64 {
        self.body.size_hint().lower()
    }

    pub(super) fn check_size(&self, limit: Option<u64>) -> Result<(), ErrorResponse> {
        if limit.is_some_and(|limit| self.size() > limit) { Err(TOO_LARGE) } else { Ok(()) }
    }
}

impl BackendRequest<'_> {
    pub(super) fn delivery(&self, head: &mut Head, body: RequestBody) -> Delivery<'_> {
        Delivery {
            body,
            upgrade: upgrade::requested(head),
            accepts_trailers: head.headers().get(header::TE).is_some_and(|value| value == "trailers"),
            backend: self.choose_backend(head.headers()),
            preference: self.preference(head),
        }
    }

    /// Forwards the request, unless its rule or its backend has a filter that responds. It may empty `head`.
    pub(super) async fn dispatch(&self, head: &mut Head, delivery: Delivery<'_>) -> Response<Body> {
        if let Some(response) = self.own_response(head) {
            return response;
        }
        let Some(backend) = delivery.backend.filter(|backend| !backend.service.name.is_empty()) else {
            return ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the backend is missing or not permitted").into();
        };

        let cors = CorsDecision::of(&backend.filters, head, self.dialect());
        let preflight = cors.as_ref().and_then(CorsDecision::preflight);
        let local =
            preflight.or_else(|| local_response(&backend.filters, self.origin, self.host, head.uri(), self.matched));

        let result = match (local, timeouts::duration(self.matched.rule.request_timeout)) {
            (Some(response), _) => Ok(response),
            (None, None) => self.forward(backend, head, delivery).await,
            (None, Some(limit)) => {
                Box::pin(timeout(limit, self.forward(backend, head, delivery))).await.unwrap_or(Err(TIMED_OUT))
            }
        };
        let response = result.unwrap_or_else(Response::from);

        match cors {
            Some(cors) => cors.apply(response),
            None => response,
        }
    }

    async fn forward(
        &self,
        backend: &Backend,
        head: &mut Head,
        delivery: Delivery<'_>,
    ) -> Result<Response<Body>, ErrorResponse> {
        let rule = &self.matched.rule;
        delivery.check_size(rule.body_limit)?;

        let body = if delivery.body.is_end_stream() {
            body::empty()
        } else if self.buffers_requests(backend) {
            Box::pin(self.buffer(head, delivery.body)).await?
        } else {
            delivery.body.boxed_unsync()
        };

        let outbound = OutboundRequest {
            trailers: delivery.accepts_trailers,
            preference: delivery.preference,
            upgrade: delivery.upgrade.as_ref().map(|upgrade| upgrade.protocol.clone()),
            ..self.filter_and_mirror(backend, std::mem::take(head), body)?
        };
        let mut response = match &rule.retry {
            Some(retry) => Box::pin(self.send_with_retries(retry, self.transport(backend), outbound)).await?,
            None => self.exchange(self.transport(backend), outbound).await?,
        };

        self.set_affinity_cookie(delivery.preference, &mut response);
        Ok(self.relay(backend, response, delivery.upgrade))
    }

    fn buffers_requests(&self, backend: &Backend) -> bool {
        if !self.options.buffers_requests.unwrap_or(self.dialect() == Dialect::Nginx) {
            return false;
        }

        // A gRPC stream may not end before its response starts.
        let upstream = self.state.upstreams.load().get(&backend.service, &backend.port);
        !self.transport(backend).protocol_of(upstream.as_deref()).is_http2()
    }

    /// Receives the whole body, and sets `Content-Length` to its size.
    async fn buffer(&self, head: &mut Head, body: RequestBody) -> Result<Body, ErrorResponse> {
        let limited = ForwardedBody::new(body.boxed_unsync(), self.matched.rule.body_limit);
        let body = body::with_client_timeout(limited.boxed_unsync());

        match spool::buffer(body, &self.state.spool, Source::of(self.origin.address), &self.client.permit).await {
            Ok(body) => {
                head.headers_mut().insert(header::CONTENT_LENGTH, body.size_hint().lower().into());
                Ok(body)
            }
            Err(error) if error.is::<hyper::Error>() => Err(BAD_BODY),
            Err(error) => Err(exchange::to_error_response(&error)),
        }
    }

    /// Applies the filters that change a request, starts sending copies to its mirrors, and returns the request for the
    /// backend.
    fn filter_and_mirror(
        &self,
        backend: &Backend,
        mut head: Head,
        body: Body,
    ) -> Result<OutboundRequest, ErrorResponse> {
        let rule = &self.matched.rule;
        steps::apply_unordered_prefixes(self.options, &mut head)?;
        let (mut head, ()) = head.into_parts();
        let host = self.apply_request_filters(backend, &mut head)?;

        let mut body = ForwardedBody::new(body, rule.body_limit);
        for filter in self.filters().chain(&backend.filters) {
            if let Filter::Mirror(mirror) = filter
                && rand::random_range(0..1_000_000) < mirror.per_million
            {
                exchange::mirror(self.state, &mirror.backend, head.clone(), body.copy(), &host);
            }
        }

        // A timeout that a route specifies includes the upload.
        let includes_upload = !rule.object.is_ingress && timeouts::duration(rule.backend_timeout).is_some();
        let progress = if includes_upload { None } else { body.track_progress() };
        let body = if body.is_end_stream() { body::empty() } else { body.boxed_unsync() };
        Ok(OutboundRequest {
            head,
            body,
            host,
            progress,
            trailers: false,
            preference: Preference::RoundRobin,
            upgrade: None,
        })
    }

    /// Returns the host for the backend.
    fn apply_request_filters(&self, backend: &Backend, head: &mut Parts) -> Result<HeaderValue, ErrorResponse> {
        let mut host = head.headers.get(header::HOST).unwrap_or(&self.authority).clone();

        for filter in self.filters().chain(&backend.filters) {
            match filter {
                Filter::RequestHeaders(change) => headers::change_request(&mut head.headers, change),
                Filter::Rewrite(rewrite) => {
                    if let Some(Ok(rewritten)) = rewrite.host.as_deref().map(str::as_bytes).map(HeaderValue::from_bytes)
                    {
                        host = rewritten;
                    }
                    if let Some(change) = &rewrite.path {
                        head.uri = redirect::changed(change, &head.uri, self.matched).ok_or(BAD_PATH)?;
                    }
                }
                _ => {}
            }
        }
        Ok(host)
    }

    fn transport<'a>(&'a self, backend: &'a Backend) -> Transport<'a> {
        let service = self.options.services.get(&backend.service.name);
        let needs_tls = self.options.follows_scheme && self.client.secure;

        Transport {
            backend,
            protocol: if needs_tls { BackendProtocol::Https } else { backend.speaks },
            tls: backend.tls.as_ref().or_else(|| service?.tls.as_ref()),
            hides_host: service.is_some_and(|service| service.hides_host),
            timeouts: Timeouts::of(self.dialect(), &self.matched.rule, service),
        }
    }

    /// Turns the backend's response into the client's. Its body is streamed, or becomes a tunnel after an upgrade.
    fn relay(&self, backend: &Backend, mut response: Response<Incoming>, upgrade: Option<Upgrade>) -> Response<Body> {
        let rule = &self.matched.rule;
        let read_timeout = if rule.object.is_ingress { timeouts::duration(rule.backend_timeout) } else { None };
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let idle_timeout = if self.dialect() == Dialect::Nginx { read_timeout } else { None };
            return upgrade::relay(response, upgrade, self.client, idle_timeout);
        }

        headers::strip(response.headers_mut());
        self.rewrite_response(response.headers_mut());
        if !rule.object.is_ingress {
            headers::change_response(&mut response, self.filters().chain(&backend.filters));
        }

        // In HTTP/1.0, hyper would end the body by closing the connection, which hides a truncation from the client.
        if response.version() == Version::HTTP_10 {
            *response.version_mut() = Version::HTTP_11;
        }

        let response = match response.extensions_mut().remove::<StreamSlot>() {
            Some(slot) => response.map(|body| body::until_sent(body::relayed(body), slot)),
            None => response.map(body::relayed),
        };
        match read_timeout {
            Some(limit) => response.map(|body| body::with_read_timeout(body, limit)),
            None => response,
        }
    }
}
