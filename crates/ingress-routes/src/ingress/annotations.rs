//! The supported ingress-nginx annotations. See
//! <https://kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations/>.
//!
//! An unsupported or invalid annotation that may restrict access blocks the Ingress, whose paths then respond with 503.
//! Any other unknown annotation has no effect.

use std::collections::BTreeSet;

use api::meta;
use api_json::Value;
use ipnet::IpNet;

use crate::source::{BackendProtocol, ToHttps};

/// The ingress-nginx annotation prefix.
const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Prefixes of other controllers, whose annotations may also restrict access.
const OTHERS: &[&str] = &[
    "ingress.kubernetes.io/",
    "traefik.ingress.kubernetes.io/",
    "haproxy.org/",
    "haproxy-ingress.github.io/",
    "nginx.org/",
    "konghq.com/",
    "appgw.ingress.kubernetes.io/",
    "alb.ingress.kubernetes.io/",
    "haproxy.com/",
    "nginx.com/",
    "higress.io/",
    "k8s.apisix.apache.org/",
    "ingress.cilium.io/",
    "zalando.org/",
];

/// Substrings of annotation names that indicate access control, in any controller.
const ACCESS_CONTROL: &[&str] = &[
    "auth",
    "satisfy",
    "modsecurity",
    "owasp",
    "snippet",
    "whitelist",
    "allowlist",
    "denylist",
    "blacklist",
    "allow-list",
    "deny-list",
    "middlewares",
    "plugins",
    "blocklist",
    "cidrs",
    "plugin-config",
    "policies",
    "skipper-filter",
    "canary",
    "waf",
    "jwt",
    "oidc",
];

/// Substrings of annotation names that restrict access to a whole host, whichever Ingress serves the path. Most concern
/// client certificates.
const HOST_ACCESS_CONTROL: &[&str] =
    &["auth-tls", "client-ca", "client-crt", "mutual-auth", "tls.options", "server-snippet", "passthrough"];

/// Annotations of other controllers, each with the value that disables plain HTTP.
const TLS_ONLY: &[(&str, &str)] = &[
    ("kubernetes.io/ingress.allow-http", "false"),
    ("ingress.kubernetes.io/force-ssl-redirect", "true"),
    ("traefik.ingress.kubernetes.io/router.tls", "true"),
    ("haproxy.org/ssl-redirect", "true"),
    ("nginx.org/redirect-to-https", "true"),
    ("konghq.com/protocols", "https"),
];

/// The annotation that names the entry points on which Traefik serves an Ingress.
const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";

/// Annotations that are silently ignored. They either look like access control but restrict nothing by themselves, or
/// they tune nginx internals.
const NEUTRAL: &[&str] = &[
    "auth-realm",
    "auth-cache-key",
    "auth-cache-duration",
    "enable-access-log",
    "enable-rewrite-log",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-buffer-size",
    "proxy-busy-buffers-size",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
    "proxy-connect-timeout",
    "proxy-send-timeout",
    "proxy-http-version",
    "client-body-buffer-size",
    "service-upstream",
    "http2-push-preload",
    "connection-proxy-header",
];

/// The combined effect of an Ingress's annotations.
#[derive(Clone, Debug, PartialEq)]
pub struct Annotations {
    /// `whitelist-source-range`, `allowlist-source-range`.
    pub clients: Vec<IpNet>,
    /// `denylist-source-range`.
    pub denied_clients: Vec<IpNet>,
    /// `ssl-redirect`, `force-ssl-redirect`.
    pub to_https: ToHttps,
    /// `backend-protocol`.
    pub backend_protocol: BackendProtocol,
    /// `use-regex`, which `rewrite-target` implies.
    pub regex: bool,
    /// `rewrite-target`.
    pub rewrite: Option<String>,
    /// `upstream-vhost`.
    pub host: Option<String>,
    /// `proxy-read-timeout`, in milliseconds.
    pub backend_timeout: Option<u64>,
    /// `proxy-body-size`, in bytes.
    pub body_limit: Option<u64>,
    /// The names of annotations that have no effect.
    pub ignored: Vec<String>,
    /// Why the Ingress must not be served.
    pub refused: Option<String>,
    /// Whether the rejection applies to every path of its hosts.
    pub whole_host: bool,
    /// `canary`.
    pub canary: bool,
}

impl Default for Annotations {
    fn default() -> Self {
        Self {
            clients: Vec::new(),
            denied_clients: Vec::new(),
            to_https: ToHttps::WithCertificate,
            backend_protocol: BackendProtocol::Http1,
            regex: false,
            rewrite: None,
            host: None,
            backend_timeout: None,
            body_limit: None,
            ignored: Vec::new(),
            refused: None,
            whole_host: false,
            canary: false,
        }
    }
}

impl Annotations {
    /// Parses the annotations of an Ingress.
    #[must_use]
    pub fn read(ingress: &Value) -> Self {
        let mut all = Self::default();
        for (name, value) in meta::annotations(ingress) {
            let result = match name.strip_prefix(NGINX) {
                Some(known) => all.apply(known, value.trim()),
                None => all.apply_foreign(name, value.trim()),
            };
            let Err(why) = result else { continue };
            let whole_host = HOST_ACCESS_CONTROL.iter().any(|word| name.contains(word));
            if all.refused.is_none() || (whole_host && !all.whole_host) {
                all.refused = Some(format!("annotation {name}: {why}"));
            }
            all.whole_host |= whole_host;
            all.canary |= name.strip_prefix(NGINX) == Some("canary") && value.trim() == "true";
        }
        all
    }

    /// Reads an annotation that is not ingress-nginx's.
    fn apply_foreign(&mut self, name: &str, value: &str) -> Result<(), String> {
        if TLS_ONLY.contains(&(name, value)) {
            self.to_https = ToHttps::Always;
        } else if name == ENTRY_POINTS && !value.is_empty() {
            let has = |names: [&str; 2]| value.split(',').any(|one| names.contains(&one.trim()));
            match (has(["web", "http"]), has(["websecure", "https"])) {
                (true, _) => {}
                (false, true) => self.to_https = ToHttps::Always,
                // It may be a port that only an internal network reaches.
                (false, false) => return Err(format!("{value:?} is not supported here; web and websecure are")),
            }
        } else if OTHERS.iter().any(|domain| name.starts_with(domain))
            && restricts_access(name)
            && !["", "false", "none"].contains(&value)
        {
            return Err(UNKNOWN.to_owned());
        }
        Ok(())
    }

    fn apply(&mut self, name: &str, value: &str) -> Result<(), String> {
        match name {
            "whitelist-source-range" | "allowlist-source-range" => self.clients.extend(ranges(value)?),
            "denylist-source-range" => self.denied_clients.extend(ranges(value)?),
            "ssl-redirect" if value == "false" && self.to_https != ToHttps::Always => self.to_https = ToHttps::Never,
            "force-ssl-redirect" if value == "true" => self.to_https = ToHttps::Always,
            "ssl-redirect" | "force-ssl-redirect" => {}
            "use-regex" => self.regex |= value == "true",
            "rewrite-target" if !value.is_empty() => {
                self.rewrite = Some(value.to_owned());
                self.regex = true;
            }
            "upstream-vhost" if !value.is_empty() => self.host = Some(value.to_owned()),
            "backend-protocol" => self.backend_protocol = parse_protocol(value)?,
            "proxy-read-timeout" => {
                self.backend_timeout =
                    value.trim_end_matches('s').parse().ok().map(|seconds: u64| seconds.saturating_mul(1000))
            }
            "proxy-body-size" => self.body_limit = size(value).filter(|size| *size > 0),
            _ if value.is_empty() || value == "false" || NEUTRAL.contains(&name) => {}
            _ if restricts_access(name) => return Err(UNKNOWN.to_owned()),
            _ => self.ignored.push(format!("{NGINX}{name}")),
        }
        Ok(())
    }
}

const UNKNOWN: &str = "not supported, and it may restrict access";

fn restricts_access(name: &str) -> bool {
    ACCESS_CONTROL.iter().chain(HOST_ACCESS_CONTROL).any(|word| name.contains(word))
}

/// Parses comma-separated addresses and CIDRs. An empty list allows all clients, as in ingress-nginx.
fn ranges(list: &str) -> Result<BTreeSet<IpNet>, String> {
    let items = list.split(',').map(str::trim).filter(|one| !one.is_empty());
    if !list.is_empty() && items.clone().next().is_none() {
        return Err(format!("{list:?} names no addresses"));
    }
    let range = |one: &str| one.parse::<IpNet>().or_else(|_| one.parse().map(|ip: std::net::IpAddr| IpNet::from(ip)));
    items.map(|one| range(one).map_err(|_| format!("{one:?} is not an IP address or CIDR"))).collect()
}

fn parse_protocol(value: &str) -> Result<BackendProtocol, String> {
    match value.to_ascii_uppercase().as_str() {
        "" | "HTTP" | "AUTO_HTTP" => Ok(BackendProtocol::Http1),
        "GRPC" => Ok(BackendProtocol::H2c),
        "HTTPS" => Ok(BackendProtocol::Https),
        _ => Err(format!("{value:?} is not supported here; HTTP, HTTPS and GRPC are")),
    }
}

/// Parses an nginx size, such as `8m` or `512k`. 0 means no limit.
fn size(value: &str) -> Option<u64> {
    let lower = value.to_ascii_lowercase();
    let (number, unit) = match lower.strip_suffix(['k', 'm', 'g']) {
        Some(number) => (
            number,
            match lower.as_bytes().last() {
                Some(b'k') => 10,
                Some(b'm') => 20,
                _ => 30,
            },
        ),
        None => (lower.as_str(), 0),
    };
    number.trim().parse::<u64>().ok()?.checked_mul(1 << unit)
}
