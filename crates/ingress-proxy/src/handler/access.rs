//! Decides whether a request may reach its backend: by address, client certificate, password and authentication server.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use ingress_routes::options::{BasicAuth, ClientCa};

use super::{BackendRequest, ErrorResponse, redirect};
use crate::body::Body;
use crate::{client_certificates, headers};

const ADDRESS_DENIED: ErrorResponse = ErrorResponse(StatusCode::FORBIDDEN, "access from this address is denied");

/// The response to a request that is not allowed.
pub(super) type Denial = Box<Response<Body>>;

impl From<ErrorResponse> for Denial {
    fn from(error: ErrorResponse) -> Self {
        Self::new(error.into())
    }
}

/// What the checks add to an allowed request and its response.
#[derive(Default)]
pub(super) struct Grant {
    /// For [`headers::replace`].
    pub(super) headers: HeaderMap,
    /// Whether the headers about client certificates are the proxy's to set.
    has_client_ca: bool,
    /// The authentication server's `Set-Cookie` values.
    pub(super) cookies: Vec<HeaderValue>,
    pub(super) always_sets_cookies: bool,
}

impl Grant {
    /// Keeps the client from setting a header that identifies it to the backend.
    fn reserve(&mut self, name: &str) {
        self.headers.extend(name.parse::<HeaderName>().map(|name| (name, HeaderValue::from_static(""))));
    }

    pub(super) fn apply(&self, request: &mut HeaderMap) {
        if self.has_client_ca {
            headers::remove_matching(request, |name| name.starts_with(client_certificates::HEADER_PREFIX));
        }
        headers::replace(request, &self.headers);
    }

    pub(super) fn add_cookies(&self, response: &mut Response<Body>) {
        if self.always_sets_cookies || response.status().as_u16() < 400 {
            self.cookies
                .iter()
                .for_each(|cookie| _ = response.headers_mut().append(header::SET_COOKIE, cookie.clone()));
        }
    }
}

impl BackendRequest<'_> {
    /// Returns whether the client is on the rule's allowlist.
    pub(super) fn check_address(&self) -> Result<bool, ErrorResponse> {
        let (rule, access) = (&self.found.rule, &self.options.access);
        let within = |ranges: &[ipnet::IpNet]| ranges.iter().any(|range| range.contains(&self.origin.address));
        let has_alternative = access.any && (access.basic.is_some() || access.external.is_some());
        let is_allowlisted = within(&rule.clients);
        if within(&rule.refused_clients) || !(rule.clients.is_empty() || is_allowlisted || has_alternative) {
            return Err(ADDRESS_DENIED);
        }
        Ok(is_allowlisted)
    }

    pub(super) async fn authenticate(
        &self,
        request: &Request<Incoming>,
        is_allowlisted: bool,
    ) -> Result<Grant, Denial> {
        let (access, mut grant) = (&self.options.access, Grant::default());
        if let Some(ca) = self.found.client_ca() {
            (grant.headers, grant.has_client_ca) = (self.check_certificate(ca, request)?, true);
        }
        access.external.iter().flat_map(|auth| &auth.response_headers).for_each(|name| grant.reserve(name));
        if let Some(basic) = &access.basic {
            grant.reserve(&basic.user_header);
            grant.reserve(if basic.forwards_credentials { "" } else { "authorization" });
        }
        if access.any && is_allowlisted {
            return Ok(grant);
        }
        let mut challenge = None;
        if let Some(basic) = &access.basic {
            match (self.check_password(basic, request.headers(), &mut grant).await, access.any) {
                (Ok(()), true) => return Ok(grant),
                (Err(denial), true) if access.external.is_some() => {
                    challenge = denial.headers().get(header::WWW_AUTHENTICATE).cloned()
                }
                (result, _) => result?,
            }
        }
        let Some(external) = &access.external else { return Ok(grant) };
        if let Err(mut denial) = self.ask_server(external, request, &mut grant).await {
            denial.headers_mut().extend(challenge.map(|challenge| (header::WWW_AUTHENTICATE, challenge)));
            return Err(denial);
        }
        Ok(grant)
    }

    fn check_certificate(&self, ca: &ClientCa, request: &Request<Incoming>) -> Result<HeaderMap, Denial> {
        // Browsers reuse a connection for other hosts of its certificate. This status makes them open a new one.
        if self.client.secure && self.client.certificates.is_none() {
            return Err(ErrorResponse(
                StatusCode::MISDIRECTED_REQUEST,
                "this host must be requested on another connection",
            )
            .into());
        }
        client_certificates::check(self.client.certificates.as_deref(), ca).ok_or_else(|| match &ca.error_page {
            Some(page) => redirect::to(302, &self.expand(page, request)).into(),
            None => ErrorResponse(StatusCode::BAD_REQUEST, "a valid client certificate is required").into(),
        })
    }

    async fn check_password(&self, basic: &BasicAuth, request: &HeaderMap, grant: &mut Grant) -> Result<(), Denial> {
        let sent = request.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let sent = sent.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
        let sent = sent.and_then(|(_, encoded)| STANDARD.decode(encoded.trim()).ok()).unwrap_or_default();
        let mut parts = sent.splitn(2, |byte| *byte == b':');
        let user = parts.next().and_then(|user| basic.users.get_key_value(std::str::from_utf8(user).ok()?));
        if let Some(((user, hash), password)) = user.zip(parts.next()) {
            let busy = ErrorResponse(StatusCode::TOO_MANY_REQUESTS, "too many passwords are being checked");
            if self.state.passwords.verify(hash, password).await.ok_or(busy)? {
                grant
                    .headers
                    .extend(basic.user_header.parse::<HeaderName>().ok().zip(HeaderValue::try_from(user).ok()));
                return Ok(());
            }
        }
        let mut denial = Denial::from(ErrorResponse(StatusCode::UNAUTHORIZED, "a user name and password are required"));
        let challenge = HeaderValue::try_from(format!("Basic realm=\"{}\"", basic.realm.replace(['"', '\\'], "")));
        denial.headers_mut().extend(challenge.map(|challenge| (header::WWW_AUTHENTICATE, challenge)));
        Err(denial)
    }
}
