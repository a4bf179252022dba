//! Estimates the impact of annotations that are not in the catalog: misspelt ones, and those of other controllers.

use super::Assessment;
use super::catalog::{self, Impact, NGINX_PREFIX, OTHER_CONTROLLER, TRAEFIK_PREFIX};

/// Prefixes of early releases of ingress-nginx and Traefik, which both now ignore. Many charts still set them.
const LEGACY: [&str; 2] = ["ingress.kubernetes.io/", "traefik."];

/// Prefixes of other controllers, whose annotations may also restrict access.
const OTHERS: &[&str] = &[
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
    "haproxy.router.openshift.io/",
    "ingress.pomerium.io/",
    "caddy.ingress.kubernetes.io/",
    "projectcontour.io/",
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
    "middleware",
    "plugins",
    "blocklist",
    "cidrs",
    "plugin-config",
    "policies",
    "skipper-filter",
    "entrypoints",
    "waf",
    "jwt",
    "oidc",
    "entry-points",
    "source-range",
    "allowed",
    "allow_",
    "pomerium.io/policy",
    "block-",
];

/// Substrings of annotation names that restrict access to a whole host, whichever Ingress serves the path. Most concern
/// client certificates.
const HOST_ACCESS_CONTROL: &[&str] =
    &["auth-tls", "client-ca", "client-crt", "mutual-auth", "tls.options", "server-snippet", "passthrough"];

/// Substrings of annotation names that indicate routing, in another controller.
const ROUTING: &[&str] = &[
    "rewrite",
    "strip-path",
    "regex",
    "canary",
    "backend-protocol",
    "/methods",
    "/conditions.",
    "/actions.",
    "predicate",
];

/// How many edits apart two names may be for one to count as a misspelling of the other.
const MAX_TYPOS: usize = 2;

/// Returns an annotation's impact and advice for its author, or `None` if it is not meant for an ingress controller.
pub(super) fn assess(name: &str) -> Option<Assessment> {
    let name = name.to_ascii_lowercase();
    let (domain, short) = name.split_once('/').or_else(|| name.split_once(".io.")).unwrap_or(("", &name));

    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let is_for_controller = has_prefix(&[NGINX_PREFIX]) || has_prefix(&LEGACY) || has_prefix(OTHERS);
    if !is_for_controller && !has_mistaken_prefix(domain, short) {
        return None;
    }

    let similar = most_similar(short);
    if !is_for_controller && similar.is_none() {
        return None;
    }

    let mentions = |words: &[&str]| words.iter().any(|word| name.contains(word));
    // Traefik drops an object that has an unknown option in one of its own sections.
    let is_traefik_option =
        has_prefix(&[TRAEFIK_PREFIX]) && (short.starts_with("router.") || short.starts_with("service."));
    let impact = if mentions(HOST_ACCESS_CONTROL) {
        Impact::HostAccess
    } else if let Some((_, impact @ (Impact::Access | Impact::HostAccess))) = &similar {
        *impact
    } else if mentions(ACCESS_CONTROL) {
        Impact::Access
    } else if is_traefik_option || (has_prefix(OTHERS) && mentions(ROUTING)) {
        Impact::Routing
    } else {
        Impact::Harmless
    };

    let advice =
        similar.map_or_else(|| OTHER_CONTROLLER.to_owned(), |(intended, _)| format!("did you mean {intended}?"));
    Some(Assessment { impact, advice })
}

/// Whether a name looks like a controller's annotation whose prefix is misspelt or missing.
fn has_mistaken_prefix(domain: &str, short: &str) -> bool {
    if domain.is_empty() {
        // Anyone may use a name without a prefix, so only the exact names of access controls count.
        let is_access_control = |impact: Impact| matches!(impact, Impact::Access | Impact::HostAccess);
        return catalog::all().any(|(_, name, entry)| name == short && is_access_control(entry.impact));
    }

    let resembles = |prefix: &str| strsim::osa_distance(prefix.trim_end_matches('/'), domain) <= MAX_TYPOS;
    ["nginx", "traefik", "ingress"].iter().any(|word| domain.contains(word))
        || [NGINX_PREFIX, TRAEFIK_PREFIX].into_iter().any(resembles)
}

/// Returns the full name and the impact of the annotation that a name without its prefix resembles.
fn most_similar(short: &str) -> Option<(String, Impact)> {
    let short = short.replace('_', "-");
    let candidates = catalog::all().filter(|(_, name, _)| name.len().abs_diff(short.len()) <= MAX_TYPOS);
    let (prefix, name, entry) = candidates.min_by_key(|(_, name, _)| strsim::osa_distance(name, &short))?;

    (strsim::osa_distance(name, &short) <= MAX_TYPOS).then(|| (format!("{prefix}{name}"), entry.impact))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistaken_prefix_does_not_hide_access_control() {
        for name in ["nginx.ingress.kubernetes.io.auth-type", "ngnix.ingres.kubernetes.io/auth-url", "auth-type"] {
            assert!(matches!(assess(name), Some(Assessment { impact: Impact::Access, .. })), "{name}");
        }

        for name in ["author", "auth-types", "example.com/auth-type"] {
            assert!(assess(name).is_none(), "{name}");
        }
    }
}
