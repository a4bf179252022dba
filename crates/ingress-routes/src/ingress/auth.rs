//! The ingress-nginx annotations for basic, external and client certificate authentication.

use std::collections::BTreeMap;

use api::kinds::read::entries;
use api::kinds::secret::{SECRET, decoded};
use api_json::Value;

use super::annotations::{Annotations, line};
use super::{Environment, backends, nginx, snippet};
use crate::options::{Access, BasicAuth, ClientCa, ExternalAuth};
use crate::source::{HeaderChange, Name};
use crate::template::Template;

/// The prefixes of the password hashes that the proxy verifies: bcrypt, Apache's MD5 and SHA-1.
const HASHES: [&str; 6] = ["$2y$", "$2a$", "$2b$", "$apr1$", "$1$", "{SHA}"];

/// The highest bcrypt cost. It takes about a second, and anyone can make the proxy compute it.
const MAX_BCRYPT_COST: u32 = 14;

/// Maximum size of a password file or CA bundle in bytes. Every node stores a copy for each Ingress.
const MAX_FILE_BYTES: usize = 128 << 10;

pub(super) fn read(notes: &mut Annotations<'_>, access: &mut Access, environment: &Environment<'_>) {
    access.basic = basic(notes, environment);
    access.external = external(notes, environment);
    access.client_ca = client_ca(notes, environment);
    access.any = choice(notes, "satisfy", &["all", "any"]) == Some("any");
}

fn choice(notes: &mut Annotations<'_>, name: &str, values: &[&'static str]) -> Option<&'static str> {
    let find = |text: &str| values.iter().find(|value| value.eq_ignore_ascii_case(text)).copied();
    notes.parse(name, |text| find(text).ok_or_else(|| format!("must be one of {}", values.join(", "))))
}

fn basic(notes: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<BasicAuth> {
    let (kind, realm) = (choice(notes, "auth-type", &["basic", "digest"]), notes.parse("auth-realm", line));
    let is_map = choice(notes, "auth-secret-type", &["auth-file", "auth-map"]) == Some("auth-map");
    let Some(reference) = notes.text("auth-secret") else {
        kind.inspect(|_| notes.unusable("auth-type", "requires auth-secret"));
        return None;
    };
    let users = || {
        kind.filter(|kind| *kind == "basic").ok_or("requires auth-type: basic (digest is not supported)")?;
        let secret = own_secret(environment, reference)?;
        if !is_map {
            return password_file(&file(&secret, "auth")?);
        }
        let user = |(name, _): (&str, _)| Ok(format!("{name}:{}\n", file(&secret, name)?.trim()));
        password_file(&entries(&secret, "/data").map(user).collect::<Result<String, String>>()?)
    };
    let users = users().map_err(|why| notes.unusable("auth-secret", why)).ok()?;
    Some(BasicAuth { realm: realm.unwrap_or_default(), users, ..BasicAuth::default() })
}

/// Parses the lines of an `htpasswd` file. Errors never quote a hash.
pub(super) fn password_file(text: &str) -> Result<BTreeMap<String, String>, String> {
    if text.len() > MAX_FILE_BYTES {
        return Err(format!("the users take more than {MAX_FILE_BYTES} bytes"));
    }
    let mut users = BTreeMap::new();
    for entry in text.lines().map(str::trim).filter(|entry| !entry.is_empty() && !entry.starts_with('#')) {
        let (user, rest) =
            entry.split_once(':').ok_or("each line must be USER:HASH (create it with `htpasswd -nB USER`)")?;
        let hash = rest.split(':').next().unwrap_or_default();
        if !HASHES.iter().any(|prefix| hash.starts_with(prefix)) {
            return Err(format!(
                "the password of {user:?} is not a bcrypt, MD5 or SHA-1 hash (create it with `htpasswd -nB`)"
            ));
        }
        let cost = hash.starts_with("$2").then(|| hash.split('$').nth(2)?.parse::<u32>().ok());
        if cost.is_some_and(|cost| cost.is_none_or(|cost| cost > MAX_BCRYPT_COST)) {
            return Err(format!("the bcrypt cost of {user:?} must be at most {MAX_BCRYPT_COST}"));
        }
        users.entry(user.to_owned()).or_insert_with(|| hash.to_owned());
    }
    Ok(users)
}

fn external(notes: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<ExternalAuth> {
    let method = |text: &str| {
        text.parse::<http::Method>().map(|_| text.to_uppercase()).map_err(|_| "must be an HTTP method".into())
    };
    let parameter =
        notes.parse("auth-signin-redirect-param", super::annotations::token).unwrap_or_else(|| "rd".to_owned());
    let mut request_headers = notes.resolve("auth-snippet", |text| match snippet::parse(text)? {
        headers if headers.response == HeaderChange::default() => Ok(headers.request),
        _ => Err("only proxy_set_header is supported".to_owned()),
    });
    let redirect = notes.parse("auth-request-redirect", Template::parse);
    request_headers.get_or_insert_default().extend(redirect.map(|to| ("x-auth-request-redirect".to_owned(), to)));
    let auth = ExternalAuth {
        method: notes.parse("auth-method", method).unwrap_or_default(),
        sign_in: notes.parse("auth-signin", |text| sign_in(text, &parameter)),
        request_headers: request_headers.unwrap_or_default(),
        response_headers: notes
            .parse("auth-response-headers", |text| nginx::items(text, snippet::request_header))
            .unwrap_or_default(),
        always_sets_cookie: notes.flag("auth-always-set-cookie"),
        ..ExternalAuth::default()
    };
    let url = notes.parse("auth-url", url)?;
    let backend = backends::of_url(environment, &url).map_err(|why| notes.unusable("auth-url", why)).ok()?;
    Some(ExternalAuth { url, backend, ..auth })
}

/// Adds the original URL to a sign-in URL that does not pass it on already.
fn sign_in(text: &str, parameter: &str) -> Result<Template, String> {
    let query = text.split_once('?').map(|(_, query)| query);
    if query.is_some_and(|query| query.split('&').any(|pair| pair.split('=').next() == Some(parameter))) {
        return url(text);
    }
    url(&format!(
        "{text}{}{parameter}=$scheme://$http_host$escaped_request_uri",
        if query.is_some() { '&' } else { '?' }
    ))
}

/// Parses an absolute URL.
pub(super) fn url(text: &str) -> Result<Template, String> {
    match ["http://", "https://", "$scheme://"].iter().any(|scheme| text.starts_with(scheme)) && !text.contains(' ') {
        true => Template::parse(text),
        false => Err("must be a URL that starts with http:// or https://".to_owned()),
    }
}

fn client_ca(notes: &mut Annotations<'_>, environment: &Environment<'_>) -> Option<ClientCa> {
    let mode = choice(notes, "auth-tls-verify-client", &["on", "off", "optional", "optional_no_ca"]).unwrap_or("on");
    let ca = ClientCa {
        pem: String::new(),
        optional: mode != "on",
        allows_unverified: mode == "optional_no_ca",
        depth: notes.number("auth-tls-verify-depth").unwrap_or(1),
        forwards_certificate: notes.flag("auth-tls-pass-certificate-to-upstream"),
        error_page: notes.parse("auth-tls-error-page", url),
    };
    let pem = notes.resolve("auth-tls-secret", |reference| {
        let secret = own_secret(environment, reference)?;
        let certificates = file(&secret, "ca.crt").ok().filter(|pem| pem.contains("-----BEGIN CERTIFICATE-----"));
        let revoked = if decoded(&secret, "ca.crl").is_some() { file(&secret, "ca.crl")? } else { String::new() };
        if !revoked.is_empty() && !revoked.contains("-----BEGIN X509 CRL-----") {
            return Err("the key ca.crl must be in PEM format".to_owned());
        }
        Ok(format!("{}\n{revoked}", certificates.ok_or("the Secret must have a PEM certificate under the key ca.crt")?))
    });
    pem.filter(|_| mode != "off").map(|pem| ClientCa { pem, ..ca })
}

/// Looks up `name` or `namespace/name`. As in ingress-nginx, it must be in the Ingress's namespace.
fn own_secret(environment: &Environment<'_>, reference: &str) -> Result<Value, String> {
    match reference.split_once('/').unwrap_or((environment.namespace, reference)) {
        (namespace, name) if namespace == environment.namespace => secret(environment, &Name::new(namespace, name)),
        _ => Err(format!("the Secret must be in namespace {}", environment.namespace)),
    }
}

pub(super) fn secret(environment: &Environment<'_>, name: &Name) -> Result<Value, String> {
    let secret = environment.get(SECRET.group, SECRET.plural, name);
    secret.ok_or_else(|| format!("Secret {}/{} does not exist", name.namespace, name.name))
}

/// Returns the text under one key of a Secret.
pub(super) fn file(secret: &Value, key: &str) -> Result<String, String> {
    let bytes = decoded(secret, key).ok_or_else(|| format!("the Secret has no key {key}"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!("the key {key} has more than {MAX_FILE_BYTES} bytes"));
    }
    api::encoding::decode(&bytes).map(|text| text.into_owned())
}
