//! The ingress-nginx annotations for access control: by address, password, authentication server and certificate.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::annotations::{Annotations, Behaviour};
use super::secrets::{self, SecretError};
use super::values::{self, Parsed};
use super::{Environment, backends, snippet};
use crate::options::{BasicAuth, ClientCa, ExternalAuth};
use crate::settings::list;
use crate::source::Dialect;
use crate::template::Template;

const ALLOWLIST: &str = "allowlist-source-range";
const OLDER_ALLOWLIST: &str = "whitelist-source-range";
const DENYLIST: &str = "denylist-source-range";

const METHODS: &[&str] = &["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE"];

pub(super) fn read(annotations: &mut Annotations<'_>, behaviour: &mut Behaviour, environment: &Environment<'_>) {
    behaviour.rule.clients = allowlist(annotations, environment.dialect);
    if let Some(text) = annotations.raw(DENYLIST) {
        behaviour.rule.refused_clients = ranges(annotations, DENYLIST, text, environment.dialect);
    }

    let access = &mut behaviour.options.access;
    access.basic = basic(annotations, environment);
    access.external = external(annotations, environment);
    access.client_ca = client_ca(annotations, environment);
    access.any = annotations.choice("satisfy", &["all", "any"]) == Some("any");
}

/// The older name is only a fallback. Merging both lists would admit more clients than ingress-nginx does.
fn allowlist(annotations: &mut Annotations<'_>, dialect: Dialect) -> Vec<IpNet> {
    let older = annotations.raw(OLDER_ALLOWLIST).filter(|text| !text.is_empty());
    let current = annotations.raw(ALLOWLIST).filter(|text| older.is_none() || !text.trim().is_empty());

    let Some(current) = current else {
        return older.map(|text| ranges(annotations, OLDER_ALLOWLIST, text, dialect)).unwrap_or_default();
    };
    if older.is_some_and(|older| older != current) {
        annotations.ignored(OLDER_ALLOWLIST, format!("{ALLOWLIST} replaces it"));
    }
    ranges(annotations, ALLOWLIST, current, dialect)
}

/// Parses the address ranges in `text`, the value of the annotation `name`. An invalid list is reported and yields
/// none.
fn ranges(annotations: &mut Annotations<'_>, name: &str, text: &str, dialect: Dialect) -> Vec<IpNet> {
    if dialect != Dialect::Nginx && text.trim().is_empty() {
        return Vec::new();
    }

    // ingress-nginx denies every request if the list is empty, or has a missing or extra comma.
    let parsed: Parsed<Vec<IpNet>> = if dialect == Dialect::Nginx || list(text).next().is_none() {
        text.split(',').map(str::trim).map(values::range).collect()
    } else {
        list(text).map(values::range).collect()
    };
    parsed.map_err(|why| annotations.invalid(name, why)).unwrap_or_default()
}

/// Reads the annotations for basic authentication. Returns `None` if they are absent, or unusable and reported.
fn basic(annotations: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<BasicAuth> {
    let realm = annotations.parse("auth-realm", values::line).unwrap_or_default();
    let is_map = annotations.choice("auth-secret-type", &["auth-file", "auth-map"]) == Some("auth-map");

    match (annotations.choice("auth-type", &["basic", "digest"]), annotations.text("auth-secret")) {
        (None, None) => {}
        (Some(_), None) => annotations.unusable("auth-type", "requires auth-secret"),
        (Some("basic"), Some(reference)) => match users(environment, reference, is_map) {
            Ok(users) => return Some(BasicAuth { realm, users, ..BasicAuth::default() }),
            Err(error) => annotations.unusable("auth-secret", error),
        },
        (_, Some(_)) => annotations.unusable("auth-secret", "requires auth-type: basic (digest is not supported)"),
    }
    None
}

/// Returns the password hash of each user. A Secret has a key for each user if `is_map`, and otherwise an `htpasswd`
/// file under the key `auth`.
fn users(
    environment: &Environment<'_>,
    reference: &str,
    is_map: bool,
) -> Result<BTreeMap<String, String>, SecretError> {
    let secret = secrets::get(environment, reference)?;
    let text = if is_map {
        let entry = |user: &String| secrets::file(&secret, user).map(|hash| format!("{user}:{}\n", hash.trim()));
        secret.data().keys().map(entry).collect::<Result<String, _>>()?
    } else {
        secrets::file(&secret, "auth")?
    };

    // In nginx, a user's first entry counts.
    Ok(secrets::password_file(&text)?.into_iter().rev().collect())
}

/// Reads the annotations for an authentication server. Returns `None` without a usable `auth-url`.
fn external(annotations: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<ExternalAuth> {
    let mut request_headers = annotations.resolve("auth-snippet", snippet::parse_request_headers).unwrap_or_default();
    if let Some(target) = annotations.parse("auth-request-redirect", Template::parse) {
        request_headers.push(("x-auth-request-redirect".to_owned(), target));
    }

    let parameter = annotations.parse("auth-signin-redirect-param", values::token);
    let response_headers = annotations.parse("auth-response-headers", |text| values::items(text, values::header_name));
    let auth = ExternalAuth {
        method: annotations.choice("auth-method", METHODS).unwrap_or_default().to_owned(),
        sign_in: annotations.parse("auth-signin", |text| sign_in(text, parameter.as_deref().unwrap_or("rd"))),
        request_headers,
        response_headers: response_headers.unwrap_or_default(),
        always_sets_cookie: annotations.flag("auth-always-set-cookie"),
        ..ExternalAuth::default()
    };

    let Some(url) = annotations.parse("auth-url", values::url) else {
        if auth.sign_in.is_some() {
            annotations.ignored("auth-signin", "it protects nothing without auth-url".to_owned());
        }
        return None;
    };
    let backend = backends::of_url(environment, &url).map_err(|why| annotations.unusable("auth-url", why)).ok()?;
    Some(ExternalAuth { url, backend, ..auth })
}

/// Adds the original URL to a sign-in URL that does not pass it on already.
fn sign_in(text: &str, parameter: &str) -> Parsed<Template> {
    let query = text.split_once('?').map(|(_, query)| query);
    let mut pairs = query.unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    if pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        return values::location(text);
    }

    let separator = if query.is_some() { '&' } else { '?' };
    values::location(&format!("{text}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

/// Reads the annotations for client certificates. Returns `None` if verification is off or has no usable CA.
fn client_ca(annotations: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<ClientCa> {
    let mode = annotations.choice("auth-tls-verify-client", &["on", "off", "optional", "optional_no_ca"]);
    let ca = ClientCa {
        pem: String::new(),
        optional: mode.is_some_and(|mode| mode != "on"),
        allows_unverified: mode == Some("optional_no_ca"),
        depth: annotations.number("auth-tls-verify-depth").unwrap_or(1),
        forwards_certificate: annotations.flag("auth-tls-pass-certificate-to-upstream"),
        error_page: annotations.parse("auth-tls-error-page", values::url),
    };

    let pem = annotations.resolve("auth-tls-secret", |reference| ca_bundle(environment, reference));
    if mode == Some("on") && pem.is_none() && !annotations.has_problem("auth-tls-secret") {
        annotations.ignored("auth-tls-verify-client", "it protects nothing without auth-tls-secret".to_owned());
    }

    if mode == Some("off") {
        return None;
    }
    Some(ClientCa { pem: pem?, ..ca })
}

/// Returns the CA certificates of a Secret as PEM, followed by its revocation list if it has one.
fn ca_bundle(environment: &Environment<'_>, reference: &str) -> Result<String, SecretError> {
    if environment.dialect == Dialect::Nginx && !reference.contains('/') {
        return Err(SecretError::Unqualified(environment.namespace.to_owned()));
    }

    let secret = secrets::get(environment, reference)?;
    let certificates = secrets::pem(&secret, "ca.crt", "CERTIFICATE")?;
    if secret.data().get("ca.crl").and_then(|list| list.as_str()).is_none_or(str::is_empty) {
        return Ok(certificates);
    }

    Ok(format!("{certificates}\n{}", secrets::pem(&secret, "ca.crl", "X509 CRL")?))
}
