//! The `headers` Middleware: custom headers, security headers and CORS.

use std::collections::BTreeMap;

use api_json::Value;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Pipeline, SpecError, parse_each};
use crate::ingress::Environment;
use crate::ingress::values::{Parsed, header_name, is_upgrade_header, line, token};
use crate::options::{Headers, Step, UrlEdit, UrlRedirect};
use crate::source::{Cors, Dialect, HeaderChange};

#[derive(Default, Deserialize, PartialEq)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct HeadersSpec {
    custom_request_headers: BTreeMap<String, String>,
    custom_response_headers: BTreeMap<String, String>,

    access_control_allow_credentials: bool,
    access_control_allow_headers: Vec<String>,
    access_control_allow_methods: Vec<String>,
    access_control_allow_origin_list: Vec<String>,
    access_control_allow_origin_list_regex: Vec<String>,
    access_control_expose_headers: Vec<String>,
    access_control_max_age: u64,
    add_vary_header: bool,

    allowed_hosts: Vec<String>,
    is_development: bool,
    sts_seconds: Option<u64>,
    sts_include_subdomains: bool,
    sts_preload: bool,
    #[serde(rename = "forceSTSHeader")]
    force_sts_header: bool,
    frame_deny: bool,
    custom_frame_options_value: String,
    content_type_nosniff: bool,
    browser_xss_filter: bool,
    #[serde(rename = "customBrowserXSSValue")]
    custom_browser_xss_value: String,
    content_security_policy: String,
    content_security_policy_report_only: String,
    public_key: String,
    referrer_policy: String,
    permissions_policy: String,

    // The setting `trusted-proxies` decides which headers name the host and the scheme.
    hosts_proxy_headers: Option<IgnoredAny>,
    ssl_proxy_headers: Option<IgnoredAny>,

    // Traefik 3 ignores the rest. Mesh still redirects, as Traefik 2 does.
    ssl_redirect: bool,
    ssl_temporary_redirect: bool,
    ssl_host: Option<IgnoredAny>,
    ssl_force_host: Option<IgnoredAny>,
    feature_policy: Option<IgnoredAny>,
}

pub(super) fn headers(spec: &Value, pipeline: &mut Pipeline, environment: &Environment<'_>) -> Result<(), SpecError> {
    let spec = HeadersSpec::deserialize(spec)?;
    if environment.dialect == Dialect::Traefik && spec == HeadersSpec::default() {
        return Err(SpecError::Expected("a field of headers", "set"));
    }

    let origin_patterns = spec.access_control_allow_origin_list_regex.iter().map(|text| pipeline.pattern(text));
    let request = spec.custom_request_headers.iter().filter(|(name, _)| !is_upgrade_header(name));
    let headers = Headers {
        request: request.map(|(name, value)| Ok((header_name(name)?, line(value.trim())?))).collect::<Parsed<_>>()?,
        response: spec.response()?,
        // A forced header is part of `response`, which also applies to plain HTTP.
        strict_transport: if spec.force_sts_header { None } else { spec.strict_transport() },
        cors: spec.cors()?,
        origin_patterns: origin_patterns.collect::<Result<_, _>>()?,
        varies: spec.add_vary_header,
    };
    pipeline.push(Step::Headers(Box::new(headers)))?;

    if spec.is_development {
        return Ok(());
    }
    if !spec.allowed_hosts.is_empty() {
        pipeline.push(Step::AllowedHosts(spec.allowed_hosts))?;
    }
    if spec.ssl_redirect {
        let edit = UrlEdit::Scheme("https".to_owned(), None);
        pipeline.push(Step::Redirect(UrlRedirect { edit, permanent: !spec.ssl_temporary_redirect }))?;
    }
    Ok(())
}

fn text_if(condition: bool, text: &str) -> &str {
    if condition { text } else { "" }
}

impl HeadersSpec {
    fn strict_transport(&self) -> Option<String> {
        let seconds = self.sts_seconds.filter(|seconds| *seconds > 0 && !self.is_development)?;
        let subdomains = text_if(self.sts_include_subdomains, "; includeSubDomains");
        let preload = text_if(self.sts_preload, "; preload");

        Some(format!("max-age={seconds}{subdomains}{preload}"))
    }

    /// Returns the changes to every response's headers. A custom header with an empty value is removed.
    fn response(&self) -> Parsed<HeaderChange> {
        // A later value replaces an earlier one.
        let strict_transport = self.strict_transport().unwrap_or_default();
        let standard = [
            ("strict-transport-security", text_if(self.force_sts_header, &strict_transport)),
            ("x-frame-options", text_if(self.frame_deny, "DENY")),
            ("x-frame-options", &self.custom_frame_options_value),
            ("x-content-type-options", text_if(self.content_type_nosniff, "nosniff")),
            ("x-xss-protection", text_if(self.browser_xss_filter, "1; mode=block")),
            ("x-xss-protection", &self.custom_browser_xss_value),
            ("content-security-policy", &self.content_security_policy),
            ("content-security-policy-report-only", &self.content_security_policy_report_only),
            ("public-key-pins", &self.public_key),
            ("referrer-policy", &self.referrer_policy),
            ("permissions-policy", &self.permissions_policy),
        ];
        let custom = self.custom_response_headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));

        let mut change = HeaderChange::default();
        for (name, value) in standard.into_iter().filter(|(_, value)| !value.is_empty()).chain(custom) {
            match value.trim() {
                _ if is_upgrade_header(name) => {}
                "" => change.remove.push(token(name)?),
                value => change.set.push((header_name(name)?, line(&value.replace('\n', " "))?)),
            }
        }
        Ok(change)
    }

    /// Returns the CORS policy, or `None` if the Middleware sets no field that concerns CORS.
    fn cors(&self) -> Parsed<Option<Cors>> {
        let cors = Cors {
            origins: parse_each(&self.access_control_allow_origin_list, line)?,
            methods: parse_each(&self.access_control_allow_methods, line)?,
            headers: parse_each(&self.access_control_allow_headers, line)?,
            exposed: parse_each(&self.access_control_expose_headers, line)?,
            credentials: self.access_control_allow_credentials,
            max_age: self.access_control_max_age,
        };

        let has_other_fields = self.add_vary_header || !self.access_control_allow_origin_list_regex.is_empty();
        Ok((has_other_fields || cors != Cors::default()).then_some(cors))
    }
}
