//! nginx's access checks: by client certificate, address, password and authentication server.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use ingress_core::options::BasicAuth;
use ingress_core::source::Dialect;

use super::phases::{EarlyResponse, Head};
use super::route::MISDIRECTED;
use super::{BackendRequest, ErrorResponse, redirect};
use crate::body::Body;
use crate::{client_certificates, headers};

const NO_CERTIFICATE: ErrorResponse = ErrorResponse(StatusCode::BAD_REQUEST, "a valid client certificate is required");

pub(super) const ADDRESS_DENIED: ErrorResponse =
    ErrorResponse(StatusCode::FORBIDDEN, "access from this address is denied");

/// What the checks add to an allowed request and its response.
#[derive(Default)]
pub(super) struct Grant {
    /// Describes the client's certificate, if the host has a CA.
    certificate: Option<HeaderMap>,
    /// For [`headers::replace`].
    pub(super) headers: HeaderMap,
    /// The authentication server's `Set-Cookie` values.
    pub(super) cookies: Vec<HeaderValue>,
    pub(super) always_sets_cookies: bool,
}

impl Grant {
    /// Keeps the client from setting a header that identifies it to the backend.
    fn reserve(&mut self, name: &str) {
        self.headers.extend(name.parse::<HeaderName>().map(|name| (name, HeaderValue::from_static(""))));
    }

    pub(super) fn describe_certificate(&self, request: &mut HeaderMap) {
        if let Some(certificate) = &self.certificate {
            headers::remove_matching(request, |name| name.starts_with(client_certificates::HEADER_PREFIX));
            headers::replace(request, certificate);
        }
    }

    pub(super) fn apply(&self, request: &mut HeaderMap) {
        self.describe_certificate(request);
        headers::replace(request, &self.headers);
    }

    pub(super) fn add_cookies(&self, response: &mut Response<Body>) {
        if self.always_sets_cookies || headers::is_success_or_redirect(response.status()) {
            for cookie in &self.cookies {
                response.headers_mut().append(header::SET_COOKIE, cookie.clone());
            }
        }
    }
}

impl BackendRequest<'_> {
    /// Checks the client certificate if the rule's listener asks for one. The handshake has not done that if it was for
    /// another host, or came before the requirement.
    pub(super) fn check_listener_certificate(&self, grant: &mut Grant) -> Result<(), ErrorResponse> {
        let Some(ca) = &self.matched.rule.client_ca else { return Ok(()) };
        let presented = self.client.certificates.as_deref();

        // In the insecure mode, a certificate that fails for any reason counts as none.
        grant.certificate = client_certificates::check(presented, ca).or_else(|| client_certificates::check(None, ca));
        match (&grant.certificate, presented) {
            (Some(_), _) => Ok(()),
            (None, None) => Err(MISDIRECTED),
            (None, Some(_)) if self.client.server_name.as_deref().is_some_and(|name| name != self.host) => {
                Err(MISDIRECTED)
            }
            (None, Some(_)) => Err(NO_CERTIFICATE),
        }
    }

    /// Checks the client certificate if the rule or its host has a CA, and records the result in `grant`.
    pub(super) fn check_certificate(&self, head: &Head, grant: &mut Grant) -> Result<(), EarlyResponse> {
        let Some(ca) = self.matched.client_ca() else { return Ok(()) };
        if !self.origin.secure && !ca.optional {
            return Err(redirect::to_https(self.host, head.uri()).into());
        }

        // Browsers reuse a connection for other hosts of its certificate. This status makes them open a new one.
        if self.client.secure && self.client.certificates.is_none() {
            return Err(MISDIRECTED.into());
        }

        grant.certificate = client_certificates::check(self.client.certificates.as_deref(), ca);
        match (&grant.certificate, &ca.error_page) {
            (Some(_), _) => Ok(()),
            (None, Some(page)) => Err(redirect::to(302, &self.expand(page, head)).into()),
            (None, None) => Err(NO_CERTIFICATE.into()),
        }
    }

    /// Returns whether the address admits the client. Fails if it denies the client and no other check can overrule it.
    pub(super) fn check_address(&self) -> Result<bool, ErrorResponse> {
        if self.options.summary.is_some() {
            return Ok(false);
        }

        let rule = &self.matched.rule;
        let access = &self.options.access;
        let is_within = |ranges: &[ipnet::IpNet]| ranges.iter().any(|range| range.contains(&self.origin.address));
        let has_alternative = access.any && (access.basic.is_some() || access.external.is_some());

        if is_within(&rule.refused_clients) {
            // In nginx, `satisfy any` lets a password overrule even the denylist.
            let can_overrule = has_alternative && self.dialect() == Dialect::Nginx;
            return if can_overrule { Ok(false) } else { Err(ADDRESS_DENIED) };
        }

        let is_allowlisted = is_within(&rule.clients);
        if is_allowlisted || rule.clients.is_empty() || has_alternative {
            Ok(is_allowlisted)
        } else {
            Err(ADDRESS_DENIED)
        }
    }

    /// Checks the address, the password and the authentication server. `access.any` is nginx's `satisfy any`, with
    /// which one passed check is enough. Fails with the response that denies the request.
    pub(super) async fn check_access(&self, head: &Head, grant: &mut Grant) -> Result<(), EarlyResponse> {
        let is_allowlisted = self.check_address()?;
        let access = &self.options.access;
        if self.options.summary.is_some() || (access.basic.is_none() && access.external.is_none()) {
            return Ok(());
        }

        // These headers are the proxy's even if their check is skipped.
        for name in access.external.iter().flat_map(|auth| &auth.response_headers) {
            grant.reserve(name);
        }
        if access.basic.as_ref().is_some_and(|basic| !basic.forwards_credentials) {
            grant.reserve(header::AUTHORIZATION.as_str());
        }
        if access.any && is_allowlisted {
            return Ok(());
        }

        let Err(mut denial) = Box::pin(self.authenticate(head, grant)).await else { return Ok(()) };
        if let Some(sign_in) = access.external.as_ref().and_then(|auth| auth.sign_in.as_ref())
            && denial.status() == StatusCode::UNAUTHORIZED
            // A browser cannot ask for a password on a redirect, which nginx sends nevertheless.
            && (self.dialect() == Dialect::Nginx || access.any || !is_password_prompt(&denial))
        {
            *denial = redirect::to(302, &self.expand(sign_in, head));
        }

        grant.add_cookies(&mut denial);
        Err(denial)
    }

    /// Checks the password and then asks the authentication server. With `satisfy any`, either can admit the request.
    async fn authenticate(&self, head: &Head, grant: &mut Grant) -> Result<(), EarlyResponse> {
        let access = &self.options.access;
        let mut password_denial = None;
        if let Some(basic) = &access.basic {
            match self.check_password(basic, head, grant).await {
                Ok(()) if access.any => return Ok(()),
                Ok(()) => {}
                Err(denial) if access.any && access.external.is_some() => password_denial = Some(denial),
                Err(denial) => return Err(denial),
            }
        }

        let Some(external) = &access.external else { return Ok(()) };
        let Err(denial) = self.check_with_server(external, head, grant).await else { return Ok(()) };

        // If both deny the request, the client can still try a password.
        match password_denial {
            Some(prompt) if denial.status().is_client_error() => Err(prompt),
            _ => Err(denial),
        }
    }

    /// Checks basic authentication, and records in `grant` which headers the backend gets. Fails with a password
    /// prompt, or with 429 if too many checks are waiting.
    pub(super) async fn check_password(
        &self,
        basic: &BasicAuth,
        head: &Head,
        grant: &mut Grant,
    ) -> Result<(), EarlyResponse> {
        let credentials = self.credentials(head).unwrap_or_default();
        let mut parts = credentials.splitn(2, |byte| *byte == b':');
        let user = parts.next().and_then(|user| basic.users.get_key_value(std::str::from_utf8(user).ok()?));
        let Some((user, hash)) = user else { return Err(password_prompt(basic)) };
        let Some(password) = parts.next() else { return Err(password_prompt(basic)) };

        match self.state.passwords.verify(&self.matched.rule.object.name, self.origin.address, hash, password).await {
            Some(true) => {}
            Some(false) => return Err(password_prompt(basic)),
            None => {
                return Err(ErrorResponse(StatusCode::TOO_MANY_REQUESTS, "too many passwords are being checked").into());
            }
        }

        if !basic.forwards_credentials {
            grant.reserve(header::AUTHORIZATION.as_str());
        }
        if let Ok(name) = basic.user_header.parse::<HeaderName>() {
            grant.headers.insert(name, user.as_bytes().try_into().unwrap_or(HeaderValue::from_static("")));
        }
        Ok(())
    }

    /// Returns the decoded `user:password`.
    fn credentials(&self, head: &Head) -> Option<Vec<u8>> {
        let (scheme, encoded) = head.headers().get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }

        // Traefik accepts only one space.
        let encoded = if self.options.steps.is_empty() { encoded.trim_start_matches(' ') } else { encoded };
        STANDARD.decode(encoded).ok()
    }
}

/// Marks the response that [`password_prompt`] returns.
#[derive(Clone)]
struct PasswordPrompt;

fn is_password_prompt(response: &Response<Body>) -> bool {
    response.extensions().get::<PasswordPrompt>().is_some()
}

fn password_prompt(basic: &BasicAuth) -> EarlyResponse {
    let mut prompt =
        EarlyResponse::from(ErrorResponse(StatusCode::UNAUTHORIZED, "a user name and password are required"));
    prompt.extensions_mut().insert(PasswordPrompt);

    if let Ok(challenge) = format!("Basic realm=\"{}\"", basic.realm.replace(['"', '\\'], "")).into_bytes().try_into() {
        prompt.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    prompt
}
