//! External authentication: sends a request's headers to a server such as oauth2-proxy or Authelia, which allows the
//! request by responding with 2xx.

use std::borrow::Cow;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode, Uri};
use ingress_core::options::{ExternalAuth, Step};
use ingress_core::source::{Dialect, Filter, Rewrite};
use ingress_core::{Backend, RouteRequest, Target};

use super::access::Grant;
use super::exchange::{OutboundRequest, Transport};
use super::phases::{EarlyResponse, Head};
use super::timeouts::NGINX_TIMEOUT;
use super::{BackendRequest, ErrorResponse, redirect};
use crate::{body, headers};

pub(super) const FAILED: ErrorResponse =
    ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, "the authentication server failed or is unreachable");

/// Every header that `describe_request` can set. The client's values are removed.
const DESCRIBING_HEADERS: [&str; 8] = [
    "x-original-url",
    "x-original-uri",
    "x-original-method",
    "x-sent-from",
    "x-auth-request-redirect",
    "x-forwarded-uri",
    "x-forwarded-method",
    "x-forwarded-host",
];

impl BackendRequest<'_> {
    /// Implements `auth-url`.
    pub(super) async fn check_with_server(
        &self,
        auth: &ExternalAuth,
        head: &Head,
        grant: &mut Grant,
    ) -> Result<(), EarlyResponse> {
        let method = auth.method.parse().unwrap_or(Method::GET);
        let headers = self.auth_url_headers(auth, head, grant);
        let (backend, outbound) = self.auth_request(auth, head, method, headers).ok_or(FAILED)?;
        let mut response =
            self.exchange(Transport::new(&backend, NGINX_TIMEOUT), outbound).await.map_err(|_| FAILED)?;

        if !auth.relays_denial {
            grant.cookies = response.headers().get_all(header::SET_COOKIE).iter().cloned().collect();
            grant.always_sets_cookies = auth.always_sets_cookie;
        }

        match response.status() {
            status if status.is_success() => {
                grant.headers.extend(headers::select(response.headers(), &auth.response_headers));
                Ok(())
            }
            // A voter of release 0.2.0 translates `forwardAuth` in this way.
            status if auth.relays_denial && !status.is_informational() => {
                headers::strip(response.headers_mut());
                Err(response.map(body::relayed).into())
            }
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                let mut denial = EarlyResponse::from(ErrorResponse(status, "access is denied"));
                denial.headers_mut().extend(headers::select(response.headers(), &[header::WWW_AUTHENTICATE]));
                Err(denial)
            }
            _ => Err(FAILED.into()),
        }
    }

    /// Returns the headers of the request to the server of `auth-url`.
    fn auth_url_headers(&self, auth: &ExternalAuth, head: &Head, grant: &Grant) -> HeaderMap {
        let mut outgoing = head.headers().clone();
        headers::strip_request(&mut outgoing);
        outgoing.remove(header::HOST);
        headers::set_forwarded(&mut outgoing, self.origin, self.origin_text(), &self.authority);
        grant.describe_certificate(&mut outgoing);
        self.describe_request(head, Dialect::Nginx, &mut outgoing);

        // nginx sends these only when the URL leads back through the controller, which adds them as to any request.
        if self.dialect() == Dialect::Nginx && auth.backend.is_some() {
            headers::remove_matching(&mut outgoing, |name| {
                name.starts_with("x-forwarded-") && name != "x-forwarded-for"
            });
        }

        headers::replace(&mut outgoing, &self.expand_headers(&auth.request_headers, head));
        outgoing
    }

    /// Sets the headers with which `controller` describes a request to an authentication server.
    ///
    /// Servers understand the headers of both controllers, and some decide differently by each. The other controller's
    /// are therefore removed, except in Mesh's own class, which sends both. The client can forge neither.
    pub(super) fn describe_request(&self, head: &Head, controller: Dialect, outgoing: &mut HeaderMap) {
        let authority = self.authority.to_str().unwrap_or_default();
        let target = target(head);
        let url = self.url(head);
        let method = head.method().as_str();

        headers::remove_matching(outgoing, |name| DESCRIBING_HEADERS.contains(&name));
        let mut set = |name: &'static str, value: &str| {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                outgoing.append(HeaderName::from_static(name), value);
            }
        };

        let sends_both = self.dialect() != controller;
        let as_nginx = controller == Dialect::Nginx;
        if as_nginx || sends_both {
            set("x-original-url", &url);
            set("x-original-uri", target);
            set("x-original-method", method);
        }
        if as_nginx {
            set("x-sent-from", "nginx-ingress-controller");
            // oauth2-proxy prefers this to the full URL, and would return to its own host after a sign-in.
            set("x-auth-request-redirect", target);
        }
        if !as_nginx || sends_both {
            set("x-forwarded-uri", target);
            set("x-forwarded-method", method);
        }

        // The server must authorize the host that was routed, whatever an earlier proxy reports.
        set("x-forwarded-host", authority);
    }

    /// Returns the request's absolute URL.
    pub(super) fn url(&self, head: &Head) -> String {
        format!("{}://{}{}", self.origin.scheme(), self.authority.to_str().unwrap_or_default(), target(head))
    }

    /// Returns the server and the request for it. A `Host` in `headers` overrides that of the URL.
    pub(super) fn auth_request<'a>(
        &self,
        auth: &'a ExternalAuth,
        head: &Head,
        method: Method,
        headers: HeaderMap,
    ) -> Option<(Cow<'a, Backend>, OutboundRequest)> {
        let url: Uri = self.expand(&auth.url, head).parse().ok()?;
        // ingress-nginx leaves out the port.
        let host = if self.dialect() == Dialect::Nginx { url.host()? } else { url.authority()?.as_str() };
        let host = headers.get(header::HOST).cloned().or_else(|| host.try_into().ok())?;

        let mut outbound = OutboundRequest::without_body(method, url, host, headers);
        let backend = match &auth.backend {
            Some(backend) => Cow::Borrowed(backend),
            None => Cow::Owned(self.route_on_own_host(&mut outbound.head)?),
        };
        Some((backend, outbound))
    }

    /// Finds the server among the routes of the request's own host, without a lookup in DNS that the client could steer.
    fn route_on_own_host(&self, head: &mut http::request::Parts) -> Option<Backend> {
        let target = Target::new(self.authority.to_str().ok()?, head.uri.path_and_query()?.as_str()).ok()?;
        let request =
            RouteRequest { port: self.client.port, target: &target, method: &head.method, headers: &head.headers };
        let matched = self.client.table_for_host(&self.state.table.load(), self.host)?.find(&request)?;

        // If the server's own Ingress is missing, the path leads to the protected application, which would respond with 200.
        let options = &matched.rule.object.options;
        let is_diverted = options.redirect.is_some()
            || options
                .steps
                .iter()
                .any(|step| matches!(step, Step::BasicAuth(_) | Step::ForwardAuth(_) | Step::Path(_)));
        if is_diverted
            || options.access.external.is_some()
            || options.access.basic.is_some()
            || matched.host != self.matched.host
        {
            return None;
        }

        // Without its rewrite, the server would get another path, for which it may respond with 200.
        for filter in &matched.rule.filters {
            match filter {
                Filter::Rewrite(Rewrite { path: Some(change), .. }) => {
                    head.uri = redirect::changed(change, &head.uri, &matched)?
                }
                Filter::Redirect(_) | Filter::Respond(_) => return None,
                _ => {}
            }
        }
        matched.rule.choose(|total| rand::random_range(0..total)).cloned()
    }
}

/// Returns the request's path and query.
pub(super) fn target(head: &Head) -> &str {
    head.uri().path_and_query().map_or("/", |target| target.as_str())
}
