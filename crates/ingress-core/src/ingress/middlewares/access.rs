//! The Middlewares that admit only some clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_json::Value;
use api_views::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Pipeline, SpecError, parse_each};
use crate::ingress::secrets::{self, SecretError};
use crate::ingress::values::{self, header_name};
use crate::ingress::{Environment, backends};
use crate::options::{AddressStrategy, Allowlist, BackendTls, BasicAuth, ExternalAuth, ForwardAuth, Step};
use crate::source::Dialect;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct BasicAuthSpec {
    secret: String,
    realm: String,
    remove_header: bool,
    header_field: String,
}

pub(super) fn basic_auth(
    spec: &Value,
    pipeline: &mut Pipeline,
    environment: &Environment<'_>,
) -> Result<(), SpecError> {
    let spec = BasicAuthSpec::deserialize(spec)?;
    let secret = secrets::get(environment, &spec.secret)?;

    pipeline.push(Step::BasicAuth(BasicAuth {
        realm: values::line(non_empty(&spec.realm).unwrap_or("traefik"))?,
        users: users(&secret)?,
        forwards_credentials: !spec.remove_header,
        user_header: non_empty(&spec.header_field).map(header_name).transpose()?.unwrap_or_default(),
    }))
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn users(secret: &Secret) -> Result<BTreeMap<String, String>, SecretError> {
    if secret.type_() == "kubernetes.io/basic-auth" {
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, secrets::file(secret, "password")?.as_bytes());
        return Ok([(secrets::file(secret, "username")?, format!("{{SHA}}{}", STANDARD.encode(hash)))].into());
    }

    let keys: Vec<&String> = secret.data().keys().collect();
    let [key] = keys[..] else { return Err(SecretError::NotOneKey) };

    // In Traefik, a user's last entry counts.
    Ok(secrets::password_file(&secrets::file(secret, key)?)?.into_iter().collect())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ForwardAuthSpec {
    address: String,
    tls: TlsSpec,
    trust_forward_header: Option<bool>,
    auth_request_headers: Vec<String>,
    auth_response_headers: Vec<String>,
    auth_response_headers_regex: String,
    add_auth_cookies_to_response: Vec<String>,
    max_response_body_size: Option<i64>,
    preserve_location_header: bool,
    preserve_request_method: bool,
    #[serde(rename = "authSigninURL")]
    auth_signin_url: String,
    forward_body: bool,
    #[serde(rename = "maxBodySize")]
    _forwarded_body_limit: IgnoredAny,
    #[serde(rename = "headerField")]
    _user_for_access_log: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct TlsSpec {
    ca_secret: String,
    cert_secret: String,
    insecure_skip_verify: bool,
    #[serde(rename = "caOptional")]
    _obsolete: IgnoredAny,
}

pub(super) fn forward_auth(
    spec: &Value,
    pipeline: &mut Pipeline,
    environment: &Environment<'_>,
) -> Result<(), SpecError> {
    let spec = ForwardAuthSpec::deserialize(spec)?;
    if spec.forward_body {
        return Err(SpecError::Unsupported("forwardBody".to_owned()));
    }
    if !spec.tls.cert_secret.is_empty() {
        return Err(SpecError::Unsupported("tls.certSecret".to_owned()));
    }
    if environment.dialect == Dialect::Traefik && spec.address.contains('$') {
        return Err(SpecError::Expected("address", "a URL without variables"));
    }

    let url = values::url(&spec.address)?;
    let server = ExternalAuth {
        backend: backends::of_url(environment, &url)?,
        url,
        sign_in: non_empty(&spec.auth_signin_url).map(values::location).transpose()?,
        response_headers: parse_each(&spec.auth_response_headers, header_name)?,
        relays_denial: true,
        ..ExternalAuth::default()
    };

    let cas = non_empty(&spec.tls.ca_secret).map(|name| secrets::traefik_ca(environment, name)).transpose()?;
    let address: http::Uri = spec.address.parse().unwrap_or_default();
    let tls = BackendTls {
        server_name: address.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
        verifies: !spec.tls.insecure_skip_verify,
        cas: cas.unwrap_or_default(),
        ..BackendTls::default()
    };

    let pattern = non_empty(&spec.auth_response_headers_regex).map(|text| pipeline.pattern(text)).transpose()?;
    pipeline.push(Step::ForwardAuth(Box::new(ForwardAuth {
        server,
        tls: spec.address.starts_with("https").then(|| Arc::new(tls)),
        request_headers: parse_each(&spec.auth_request_headers, values::token)?,
        response_header_pattern: pattern,
        cookies: spec.add_auth_cookies_to_response,
        trusts_forwarded: spec.trust_forward_header,
        keeps_method: spec.preserve_request_method,
        keeps_location: spec.preserve_location_header,
        response_limit: spec.max_response_body_size.and_then(|bytes| bytes.try_into().ok()),
    })))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct AllowlistSpec {
    source_range: Vec<String>,
    ip_strategy: StrategySpec,
    reject_status_code: u16,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct StrategySpec {
    depth: usize,
    #[serde(rename = "excludedIPs")]
    excluded_ips: Vec<String>,
    ipv6_subnet: Option<u8>,
}

impl StrategySpec {
    pub(super) fn translate(
        &self,
        pipeline: &mut Pipeline,
        environment: &Environment<'_>,
    ) -> Result<AddressStrategy, SpecError> {
        if self.ipv6_subnet.is_some_and(|bits| !(1..=128).contains(&bits)) {
            return Err(SpecError::Expected("ipv6Subnet", "from 1 to 128"));
        }

        let excluded = parse_each(&self.excluded_ips, values::range)?;
        let strategy = AddressStrategy { depth: self.depth, excluded, ipv6_prefix: self.ipv6_subnet };
        if strategy.needs_proxy() && environment.settings.proxy.trusted_proxies.is_empty() {
            pipeline.warn("ipStrategy finds no address until ConfigMap kube-system/mesh-ingress sets trusted-proxies");
        }
        Ok(strategy)
    }
}

pub(super) fn allowlist(spec: &Value, pipeline: &mut Pipeline, environment: &Environment<'_>) -> Result<(), SpecError> {
    let spec = AllowlistSpec::deserialize(spec)?;
    if spec.source_range.is_empty() {
        return Err(SpecError::Expected("sourceRange", "set"));
    }

    let status = match spec.reject_status_code {
        0 => 403,
        status @ 200..=599 => status,
        _ => return Err(SpecError::Expected("rejectStatusCode", "from 200 to 599")),
    };
    let ranges = parse_each(&spec.source_range, values::range)?;
    let strategy = spec.ip_strategy.translate(pipeline, environment)?;

    pipeline.push(Step::Allowlist(Allowlist { ranges, strategy, status }))
}
