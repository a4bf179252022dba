//! Validates a `registries.yaml`. Its errors end up in tenants' Events, so they never quote a value that can be secret.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::Uri;
use regex::Regex;

use super::document::{AuthEntry, ConfigEntry, Document, MirrorEntry, TlsEntry, UnknownKeys};
use super::{HostConfig, Mirror, RegistriesFile, Rewrite, WILDCARD};
use crate::Credentials;
use crate::image::registry::hosts::{ClientIdentity, TlsSettings, actual_host, authority, default_host, is_loopback};

/// Maximum size of the file, which is parsed for every pull.
pub(super) const FILE_BYTES_MAX: usize = 256 << 10;

/// The reason why a `registries.yaml` is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("the file is larger than {FILE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("{0}")]
    Encoding(String),
    #[error("line {0}: invalid YAML, a repeated key or a value of the wrong type (\"*\" needs quotes)")]
    Syntax(u64),
    #[error("mirrors.{0}.endpoint: expected http or https URLs without credentials or a query")]
    Endpoint(String),
    #[error("mirrors.{registry}.rewrite: {pattern:?} is not a valid regular expression")]
    Rewrite { registry: String, pattern: String },
    #[error("configs.{0}.auth.auth: expected USERNAME:PASSWORD in base64")]
    Auth(String),
}

impl RegistriesFile {
    /// Parses the content of the file at `path`.
    pub(crate) fn parse(bytes: &[u8], path: &Path) -> Result<Self, ParseError> {
        if bytes.len() > FILE_BYTES_MAX {
            return Err(ParseError::TooLarge);
        }

        let text = api::encoding::decode(bytes).map_err(ParseError::Encoding)?;
        let document: Option<Document> = serde_saphyr::from_str(&text)
            .map_err(|error| ParseError::Syntax(error.location().map_or(1, |location| location.line())))?;
        let document = document.unwrap_or_default();

        let mut file = Self { path: path.to_owned(), ..Self::default() };
        file.warn_of_unknown("", &document.unknown);
        for (registry, entry) in document.mirrors.unwrap_or_default() {
            file.add_mirror(registry, entry.unwrap_or_default())?;
        }
        for (key, entry) in document.configs.unwrap_or_default() {
            file.add_config(&key, entry.unwrap_or_default())?;
        }

        Ok(file)
    }

    /// Adds an entry of the `mirrors` section. An entry with an unusable name or without endpoints is skipped.
    fn add_mirror(&mut self, registry: String, entry: MirrorEntry) -> Result<(), ParseError> {
        self.warn_of_unknown(&format!("mirrors.{registry}."), &entry.unknown);
        if !self.check_name("mirrors", &registry) {
            return Ok(());
        }

        let mut mirror = Mirror::default();
        for endpoint in entry.endpoint.unwrap_or_default() {
            let base = base_url(&endpoint).ok_or_else(|| ParseError::Endpoint(registry.clone()))?;
            if !mirror.endpoints.contains(&base) {
                mirror.endpoints.push(base);
            }
        }

        // The registry itself comes last in any case, and never with rewrites.
        mirror.endpoints.pop_if(|last| *last == default_host(&registry).base);

        for (pattern, replacement) in entry.rewrite.unwrap_or_default() {
            let Ok(pattern) = Regex::new(&pattern) else { return Err(ParseError::Rewrite { registry, pattern }) };
            mirror.rewrites.push(Rewrite { pattern, replacement });
        }

        // An entry without endpoints turns on k3s's sharing of images between nodes, which Mesh always does.
        if !mirror.endpoints.is_empty() {
            self.mirrors.insert(registry, mirror);
        } else if !mirror.rewrites.is_empty() {
            self.warn(&format!("mirrors.{registry}.rewrite"), "it needs an endpoint other than the registry itself");
        }

        Ok(())
    }

    /// Adds an entry of the `configs` section: the TLS settings and credentials of the host or URL `key`.
    fn add_config(&mut self, key: &str, entry: ConfigEntry) -> Result<(), ParseError> {
        let host = if key.contains("://") { authority(key) } else { key };
        if !self.check_name("configs", host) {
            return Ok(());
        }

        self.warn_of_unknown(&format!("configs.{host}."), &entry.unknown);
        let trust = self.read_tls(host, entry.tls.unwrap_or_default());
        let credentials = self.read_auth(host, entry.auth.unwrap_or_default())?;

        // Several keys can name one host, as `docker.io` and `registry-1.docker.io` do.
        let config: &mut HostConfig = self.configs.entry(actual_host(host).to_owned()).or_default();
        if trust != TlsSettings::default() {
            config.trust = trust;
        }
        if credentials.is_some() {
            config.credentials = credentials;
        }

        Ok(())
    }

    fn read_tls(&mut self, host: &str, entry: TlsEntry) -> TlsSettings {
        self.warn_of_unknown(&format!("configs.{host}.tls."), &entry.unknown);

        let dir = self.path.parent().unwrap_or(&self.path);
        let files = [entry.ca_file, entry.cert_file, entry.key_file];
        let [ca, certificate, key] = files.map(|file| non_empty(file).map(|file| dir.join(file)));
        if key.is_some() && certificate.is_none() {
            self.warn(&format!("configs.{host}.tls.key_file"), "cert_file is missing");
        }

        TlsSettings {
            ca_files: Vec::from_iter(ca),
            identity: certificate.map(|certificate| ClientIdentity { certificate, key }),
            skip_verify: entry.insecure_skip_verify.unwrap_or_default(),
        }
    }

    /// Reads a host's `auth` section. Returns `None` if it is empty, or if it is for the wildcard host.
    fn read_auth(&mut self, host: &str, entry: AuthEntry) -> Result<Option<Credentials>, ParseError> {
        self.warn_of_unknown(&format!("configs.{host}.auth."), &entry.unknown);

        let (username, password) = match (non_empty(entry.username), non_empty(entry.auth)) {
            (None, Some(encoded)) => decode_auth(&encoded).ok_or_else(|| ParseError::Auth(host.to_owned()))?,
            (username, _) => (username.unwrap_or_default(), entry.password.unwrap_or_default()),
        };

        let credentials = Credentials { username, password, identity_token: non_empty(entry.identity_token) };
        if credentials == Credentials::default() {
            return Ok(None);
        }
        if host == WILDCARD {
            self.warn("configs.*.auth", "any registry that a pod names would receive the credentials");
            return Ok(None);
        }

        Ok(Some(credentials))
    }

    /// Returns whether a key can match a registry, and warns if not.
    fn check_name(&mut self, section: &str, name: &str) -> bool {
        let is_valid = name == WILDCARD || !name.contains(['/', '*', '@']);
        if !is_valid {
            let without_password = name.rsplit('@').next().unwrap_or_default();
            self.warn(&format!("{section}.{without_password}"), "expected HOST, HOST:PORT or \"*\"");
        }

        is_valid
    }

    fn warn_of_unknown(&mut self, prefix: &str, unknown: &UnknownKeys) {
        for key in unknown.keys() {
            // Without a space after the colon, a password is part of the key.
            let key = key.split([':', '=', ' ']).next().unwrap_or_default();
            self.warn(&format!("{prefix}{key}"), "the setting is not supported");
        }
    }
}

fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Decodes the base64 of `username:password`. Returns `None` if it is malformed.
fn decode_auth(encoded: &str) -> Option<(String, String)> {
    let unwrapped: String = encoded.split_whitespace().collect();
    let decoded = String::from_utf8(BASE64_STANDARD.decode(unwrapped).ok()?).ok()?;

    let (username, password) = decoded.split_once(':')?;
    Some((username.to_owned(), password.to_owned()))
}

/// Returns the API base URL of an endpoint. Unlike in a `hosts.toml`, a path replaces `/v2`.
fn base_url(endpoint: &str) -> Option<String> {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let url: Uri = format!("https://{rest}").parse().ok()?;
    let host = url.authority()?.as_str();
    if rest.contains(['@', '?', '#']) {
        return None;
    }

    let scheme = match scheme {
        "http" | "https" => scheme,
        "" if is_loopback(host) && url.port_u16().is_some_and(|port| port != 443) => "http",
        "" => "https",
        _ => return None,
    };
    let path = match url.path().trim_end_matches('/') {
        "" => "/v2",
        path => path,
    };

    Some(format!("{scheme}://{}{path}", actual_host(host)))
}
