//! The step for a `forwardAuth` Middleware.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use ingress_core::options::{ForwardAuth, Pattern};
use ingress_core::source::Dialect;
use tokio::time::timeout;
use url::Url;

use super::{Passage, ResponseAction};
use crate::body::{self, Body};
use crate::handler::auth_request::FAILED;
use crate::handler::exchange::Transport;
use crate::handler::phases::{EarlyResponse, Head};
use crate::handler::timeouts::TRAEFIK_TIMEOUT;
use crate::handler::{BackendRequest, ErrorResponse, redirect};
use crate::headers;

impl BackendRequest<'_> {
    /// Asks the authentication server, and copies the configured headers of its approval into the request. `Err` is the
    /// response for a request that was not approved.
    pub(super) async fn forward_auth<'a>(
        &self,
        auth: &'a ForwardAuth,
        passage: &mut Passage<'a>,
    ) -> Result<(), EarlyResponse> {
        let head = &passage.head;
        let method = if auth.keeps_method { head.method().clone() } else { Method::GET };
        let request = self.auth_request(&auth.server, head, method, self.forward_auth_headers(auth, head));
        let (backend, outbound) = request.ok_or(FAILED)?;

        let transport = Transport { tls: auth.tls.as_ref(), ..Transport::new(&backend, TRAEFIK_TIMEOUT) };
        let response = match self.exchange(transport, outbound).await {
            Ok(response) if response.status().is_success() => response,
            Ok(response) => return Err(self.denial(auth, head, response).into()),
            // This message explains a failed TLS handshake.
            Err(error @ ErrorResponse(StatusCode::INTERNAL_SERVER_ERROR, _)) => return Err(error.into()),
            Err(_) => return Err(FAILED.into()),
        };

        let (approval, body) = response.into_parts();
        timeout(TRAEFIK_TIMEOUT, drain(body, auth.response_limit)).await.unwrap_or(Err(FAILED))?;
        Ok(passage.accept(auth, approval.headers)?)
    }

    fn forward_auth_headers(&self, auth: &ForwardAuth, head: &Head) -> HeaderMap {
        let mut outgoing = match &auth.request_headers[..] {
            [] => head.headers().clone(),
            names => headers::select_for_subrequest(head.headers(), names),
        };
        outgoing.remove(header::HOST);
        headers::describe_origin(&mut outgoing, self.origin, self.origin_text(), self.authority.clone());
        self.describe_request(head, Dialect::Traefik, &mut outgoing);

        // The client's own forwarding headers are already gone, so these come from the proxy or from earlier steps.
        match auth.trusts_forwarded {
            Some(true) => {
                let names = [
                    "x-forwarded-proto",
                    "x-forwarded-port",
                    "x-forwarded-prefix",
                    "x-forwarded-uri",
                    "x-forwarded-method",
                ];
                outgoing.extend(headers::select(head.headers(), &names));
            }
            Some(false) => _ = outgoing.remove("x-forwarded-prefix"),
            None => {}
        }
        outgoing
    }

    /// Turns the authentication server's denial into the response for the client.
    fn denial(&self, auth: &ForwardAuth, head: &Head, mut response: Response<Incoming>) -> Response<Body> {
        if response.status().is_informational() {
            return FAILED.into();
        }
        if response.status() == StatusCode::UNAUTHORIZED
            && let Some(sign_in) = &auth.server.sign_in
        {
            return redirect::to(302, &self.expand(sign_in, head));
        }

        // The result usually names a Service, which no browser can reach. Only Traefik's class imitates that.
        if self.dialect() == Dialect::Traefik
            && !auth.keeps_location
            && let Some(location) = response.headers_mut().get_mut(header::LOCATION)
            && let Some(absolute) = resolve(auth.server.url.as_str(), location)
        {
            *location = absolute;
        }

        headers::strip(response.headers_mut());
        response.map(|denial| body::with_read_timeout(body::relayed(denial), TRAEFIK_TIMEOUT))
    }
}

fn resolve(base: &str, location: &HeaderValue) -> Option<HeaderValue> {
    let absolute = Url::parse(base).ok()?.join(location.to_str().ok()?).ok()?;
    absolute.as_str().try_into().ok()
}

/// Reads an approval to its end. Traefik denies the request if that fails.
async fn drain(mut body: Incoming, limit: Option<u64>) -> Result<(), ErrorResponse> {
    let mut size = 0;
    while let Some(frame) = body.frame().await {
        size += frame.map_err(|_| FAILED)?.data_ref().map_or(0, |data| data.len() as u64);
        if limit.is_some_and(|limit| size > limit) {
            return Err(ErrorResponse(StatusCode::UNAUTHORIZED, "the authentication server's response is too large"));
        }
    }
    Ok(())
}

impl<'a> Passage<'a> {
    /// Replaces the client's copies of the selected headers with those of the server's approval.
    fn accept(&mut self, auth: &'a ForwardAuth, mut approval: HeaderMap) -> Result<(), ErrorResponse> {
        headers::strip(&mut approval);

        self.take_headers(&auth.server.response_headers, &approval);
        if let Some(pattern) = &auth.response_header_pattern {
            let names = self.matching_names(pattern, &approval)?;
            self.take_headers(&names, &approval);
        }

        if !auth.cookies.is_empty() && approval.contains_key(header::SET_COOKIE) {
            let cookies = approval.get_all(header::SET_COOKIE).iter().filter(|cookie| is_named(cookie, &auth.cookies));
            self.on_response.push(ResponseAction::Cookies { names: &auth.cookies, values: cookies.cloned().collect() });
        }
        Ok(())
    }

    fn take_headers(&mut self, names: &[String], approval: &HeaderMap) {
        let request = self.head.headers_mut();
        headers::remove_matching(request, |name| names.iter().any(|selected| headers::folded(selected) == name));
        request.extend(headers::select(approval, names));
    }

    /// Returns the names that match `pattern`, among the headers of the request and of the server's approval.
    fn matching_names(&mut self, pattern: &Pattern, approval: &HeaderMap) -> Result<Vec<String>, ErrorResponse> {
        let mut names = Vec::new();
        for name in self.head.headers().keys().chain(approval.keys()) {
            if name == header::HOST || name == header::CONTENT_LENGTH {
                continue;
            }

            let mut matches =
                |name: &str| pattern.find(&capitalized(name), &mut self.work).map(|matched| matched.is_some());
            if matches(name.as_str())? || matches(&headers::folded(name.as_str()))? {
                names.push(name.to_string());
            }
        }
        Ok(names)
    }
}

/// Returns a lower-case header name as Go spells it, such as `X-Auth-User`.
fn capitalized(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.split_mut(|byte| *byte == b'-').filter_map(|word| word.first_mut()).for_each(u8::make_ascii_uppercase);
    bytes
}

fn is_named(cookie: &HeaderValue, names: &[String]) -> bool {
    let cookie_name = cookie.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii();
    names.iter().any(|name| name.as_bytes() == cookie_name)
}

/// Replaces the backend's cookies that have one of the names.
pub(super) fn set_cookies(names: &[String], mut cookies: Vec<HeaderValue>, response: &mut HeaderMap) {
    cookies.extend(response.get_all(header::SET_COOKIE).iter().filter(|cookie| !is_named(cookie, names)).cloned());

    response.remove(header::SET_COOKIE);
    response.extend(cookies.into_iter().map(|cookie| (header::SET_COOKIE, cookie)));
}
