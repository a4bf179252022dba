//! Reads an Ingress's annotations, and decides what follows from one that is invalid or unsupported.
//!
//! If such an annotation may restrict access, the Ingress is blocked and its paths respond with 503. Any other has no
//! effect. Both are reported.

use std::collections::BTreeMap;

use api::meta;
use api_json::Value;

use crate::options::{Canary, Options};
use crate::settings::boolean;
use crate::source::{BackendProtocol, Rule, ToHttps};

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
    "backend-protocol",
    "entrypoints",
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

/// ingress-nginx annotations that make no difference in Mesh, whatever their value.
const NEUTRAL: &[&str] = &[
    "auth-cache-key",
    "auth-cache-duration",
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-share-vars",
    "auth-keepalive-timeout",
    "affinity-mode",
    "enable-rewrite-log",
    "proxy-buffering",
    "proxy-buffers-number",
    "proxy-buffer-size",
    "proxy-busy-buffers-size",
    "proxy-max-temp-file-size",
    "proxy-request-buffering",
    "proxy-http-version",
    "client-body-buffer-size",
    "service-upstream",
    "http2-push-preload",
    "connection-proxy-header",
];

/// Parts of annotation names, each with the alternative to suggest.
const ALTERNATIVES: &[(&str, &str)] = &[
    ("mirror", "use an HTTPRoute with a RequestMirror filter"),
    ("next-upstream", "use an HTTPRoute with a retry policy"),
    ("headers", "use more_set_headers in a configuration-snippet, or an HTTPRoute"),
    ("access-log", "set access-log in ConfigMap kube-system/mesh-ingress"),
    ("default-backend", "use spec.defaultBackend"),
    ("canary-by-header-pattern", "use canary-by-header-value"),
    ("", "use the equivalent that docs/networking/ingress-annotations.md lists, or install that controller"),
];

/// An annotation that is not honoured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The annotation's name.
    pub annotation: String,
    /// The reason.
    pub why: String,
    /// Whether its value is malformed. Otherwise it is unsupported, or an object that it names is unusable.
    pub is_invalid: bool,
    /// The consequence.
    pub effect: Effect,
}

/// The consequence of an annotation that is not honoured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The Ingress is served without it.
    Ignored,
    /// The Ingress's paths respond with 503.
    BlocksPaths,
    /// All paths of the Ingress's hosts respond with 503.
    BlocksHosts,
}

/// The combined effect of an Ingress's annotations.
#[derive(Debug, Default)]
pub(super) struct Behaviour {
    /// What every rule starts from.
    pub(super) rule: Rule,
    pub(super) options: Options,
    /// Whether serving the Ingress without `options` is unsafe even though they deny no request.
    pub(super) needs_guard: bool,
    pub(super) backend_protocol: BackendProtocol,
    /// Whether paths are regular expressions.
    pub(super) regex: bool,
    /// Further hosts for the first rule.
    pub(super) aliases: Vec<String>,
    pub(super) app_root: Option<String>,
    pub(super) www_redirect: bool,
    pub(super) passthrough: bool,
    pub(super) canary: Option<Canary>,
}

/// The annotations that have not been read yet, and the problems found so far. An empty annotation counts as absent.
pub(super) struct Annotations<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    problems: Vec<Problem>,
}

/// Adds ingress-nginx's prefix to a name that has none.
fn qualified(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{NGINX}{name}") }
}

impl<'a> Annotations<'a> {
    pub(super) fn of(object: &'a Value) -> Self {
        let all = meta::annotations(object).map(|(name, value)| (name, value.trim()));
        Self { unread: all.filter(|(_, value)| !value.is_empty()).collect(), problems: Vec::new() }
    }

    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(&*qualified(name))
    }

    /// Returns the parsed value, or records why it is malformed.
    pub(super) fn parse<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        parse(self.text(name)?).map_err(|why| self.record(name, why, true)).ok()
    }

    /// Like [`Self::parse`], for a value that can be unusable without being malformed.
    pub(super) fn resolve<T>(&mut self, name: &str, resolve: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        resolve(self.text(name)?).map_err(|why| self.unusable(name, why)).ok()
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.parse(name, boolean).unwrap_or_default()
    }

    pub(super) fn number<T: std::str::FromStr>(&mut self, name: &str) -> Option<T> {
        self.parse(name, |text| text.parse().map_err(|_| "must be a whole number".to_owned()))
    }

    pub(super) fn has_problem(&self, name: &str) -> bool {
        self.problems.iter().any(|problem| problem.annotation == qualified(name))
    }

    /// Records that an annotation is unsupported, or names an object that cannot be used.
    pub(super) fn unusable(&mut self, name: &str, why: impl Into<String>) {
        self.record(name, why.into(), false);
    }

    /// Records that part of an annotation has no effect, and that the rest is safe without it.
    pub(super) fn ignored(&mut self, name: &str, why: String) {
        self.problems.push(Problem { annotation: qualified(name), why, is_invalid: false, effect: Effect::Ignored });
    }

    fn record(&mut self, name: &str, why: String, is_invalid: bool) {
        let mentions = |words: &[&str]| words.iter().any(|word| name.contains(word));
        let effect = match (mentions(HOST_ACCESS_CONTROL), mentions(ACCESS_CONTROL)) {
            (true, _) => Effect::BlocksHosts,
            (_, true) => Effect::BlocksPaths,
            _ => Effect::Ignored,
        };
        self.problems.push(Problem { annotation: qualified(name), why, is_invalid, effect });
    }

    /// Returns all problems, including the annotations of ingress controllers that nothing has read.
    pub(super) fn finish(mut self, behaviour: &mut Behaviour) -> Vec<Problem> {
        for (name, value) in std::mem::take(&mut self.unread) {
            let is_for_controller = [NGINX].iter().chain(OTHERS).any(|prefix| name.starts_with(prefix));
            let is_neutral = name.strip_prefix(NGINX).is_some_and(|name| NEUTRAL.contains(&name));
            if TLS_ONLY.contains(&(name, value)) {
                behaviour.rule.to_https = ToHttps::Always;
            } else if is_for_controller && !is_neutral && !["false", "none"].contains(&value) {
                let alternative =
                    ALTERNATIVES.iter().find(|(part, _)| name.contains(part)).map_or("", |(_, text)| text);
                self.unusable(name, format!("not supported ({alternative})"));
            }
        }
        self.problems
    }
}

/// Parses a header or cookie name.
pub(super) fn token(text: &str) -> Result<String, String> {
    text.parse::<http::HeaderName>().map(|_| text.to_owned()).map_err(|_| format!("{text:?} is not a valid name"))
}

/// Parses text that becomes part of a header value.
pub(super) fn line(text: &str) -> Result<String, String> {
    if text.contains(char::is_control) { Err("must be one line of text".to_owned()) } else { Ok(text.to_owned()) }
}
