//! Every annotation of ingress-nginx 1.15 and Traefik 3.7, with what Mesh does about it.

pub(super) const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";
pub(super) const TRAEFIK_PREFIX: &str = "traefik.ingress.kubernetes.io/";

pub(super) const OTHER_CONTROLLER: &str =
    "use an equivalent from docs/networking/ingress-annotations.md, or install a controller that supports it";
const SNIPPET_RECIPE: &str =
    "replace it with Ingress rules, as docs/networking/nextcloud.md does for Nextcloud's chart";
const ACCESS_LOG: &str = "set access-log in ConfigMap kube-system/mesh-ingress";

/// Annotations that are treated alike.
pub(super) struct Entry {
    /// The names without their prefix. A final `*` matches any text.
    pub(super) names: &'static [&'static str],
    pub(super) support: Support,
    pub(super) impact: Impact,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// A reader translates it.
    Honoured,
    /// It tunes something that Mesh does not have, so no value makes a difference.
    Neutral,
    /// It is not implemented. The text is advice for the author.
    Missing(&'static str),
}

/// What is at stake if an annotation is missing from Mesh, or its value is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Impact {
    /// The same requests reach the same Service.
    Harmless,
    /// Requests may go elsewhere or in another form. This is harmless in a class whose controller would ignore it.
    Routing,
    /// Requests may pass that the author meant to deny, whatever the class.
    Access,
    /// The same, for every Ingress of the host.
    HostAccess,
}

/// Looks up a name that has a prefix.
pub(super) fn find(name: &str) -> Option<&'static Entry> {
    let (entries, name) = match name.strip_prefix(NGINX_PREFIX) {
        Some(name) => (NGINX, name),
        None => (TRAEFIK, name.strip_prefix(TRAEFIK_PREFIX)?),
    };

    let matches = |pattern: &&str| pattern.strip_suffix('*').map_or(*pattern == name, |start| name.starts_with(start));
    entries.iter().find(|entry| entry.names.iter().any(matches))
}

/// Iterates over the prefix, name and entry of each annotation.
pub(super) fn all() -> impl Iterator<Item = (&'static str, &'static str, &'static Entry)> {
    let nginx = NGINX.iter().map(|entry| (NGINX_PREFIX, entry));
    let traefik = TRAEFIK.iter().map(|entry| (TRAEFIK_PREFIX, entry));

    nginx.chain(traefik).flat_map(|(prefix, entry)| entry.names.iter().map(move |name| (prefix, *name, entry)))
}

const NGINX: &[Entry] = &[
    Entry {
        names: &["allowlist-source-range", "whitelist-source-range", "denylist-source-range", "satisfy"],
        support: Support::Honoured,
        impact: Impact::Access,
    },
    Entry {
        names: &["auth-type", "auth-secret", "auth-secret-type", "auth-realm"],
        support: Support::Honoured,
        impact: Impact::Access,
    },
    Entry {
        names: &[
            "auth-url",
            "auth-method",
            "auth-signin",
            "auth-signin-redirect-param",
            "auth-response-headers",
            "auth-request-redirect",
            "auth-always-set-cookie",
            "auth-snippet",
            "configuration-snippet",
        ],
        support: Support::Honoured,
        impact: Impact::Access,
    },
    Entry {
        names: &[
            "auth-tls-secret",
            "auth-tls-verify-client",
            "auth-tls-verify-depth",
            "auth-tls-error-page",
            "auth-tls-pass-certificate-to-upstream",
            "ssl-passthrough",
        ],
        support: Support::Honoured,
        impact: Impact::HostAccess,
    },
    Entry {
        names: &["use-regex", "rewrite-target", "server-alias", "app-root", "from-to-www-redirect"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &["ssl-redirect", "force-ssl-redirect", "preserve-trailing-slash"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &["permanent-redirect", "permanent-redirect-code", "temporal-redirect", "temporal-redirect-code"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &["backend-protocol", "secure-backends", "upstream-vhost", "x-forwarded-prefix", "proxy-body-size"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &["proxy-redirect-from", "proxy-redirect-to", "proxy-cookie-domain", "proxy-cookie-path"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &[
            "canary",
            "canary-weight",
            "canary-weight-total",
            "canary-by-header",
            "canary-by-header-value",
            "canary-by-cookie",
        ],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &[
            "limit-rps",
            "limit-rpm",
            "limit-connections",
            "limit-burst-multiplier",
            "limit-allowlist",
            "limit-whitelist",
        ],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &[
            "enable-cors",
            "cors-allow-origin",
            "cors-allow-methods",
            "cors-allow-headers",
            "cors-allow-credentials",
            "cors-expose-headers",
            "cors-max-age",
        ],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &[
            "affinity",
            "session-cookie-name",
            "session-cookie-path",
            "session-cookie-domain",
            "session-cookie-samesite",
            "session-cookie-secure",
            "session-cookie-max-age",
            "session-cookie-expires",
            "upstream-hash-by",
        ],
        support: Support::Honoured,
        impact: Impact::Harmless,
    },
    Entry {
        names: &["proxy-connect-timeout", "proxy-send-timeout", "proxy-read-timeout", "proxy-request-buffering"],
        support: Support::Honoured,
        impact: Impact::Harmless,
    },
    Entry {
        names: &[
            "auth-cache-key",
            "auth-cache-duration",
            "auth-keepalive",
            "auth-keepalive-requests",
            "auth-keepalive-share-vars",
            "auth-keepalive-timeout",
            "affinity-mode",
            "session-cookie-change-on-failure",
            "enable-rewrite-log",
            "proxy-buffering",
            "proxy-buffers-number",
            "proxy-buffer-size",
            "proxy-busy-buffers-size",
            "proxy-max-temp-file-size",
            "proxy-http-version",
            "client-body-buffer-size",
            "service-upstream",
            "http2-push-preload",
            "connection-proxy-header",
            "disable-proxy-intercept-errors",
        ],
        support: Support::Neutral,
        impact: Impact::Harmless,
    },
    Entry {
        names: &["mirror-target", "mirror-host", "mirror-request-body"],
        support: Support::Missing("use an HTTPRoute with a RequestMirror filter"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["proxy-next-upstream", "proxy-next-upstream-timeout", "proxy-next-upstream-tries"],
        support: Support::Missing("use an HTTPRoute with a retry policy"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["custom-headers"],
        support: Support::Missing("use more_set_headers in a configuration-snippet"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["custom-http-errors", "default-backend"],
        support: Support::Missing("clients get the original error, or 503 if no pod is ready"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &[
            "enable-access-log",
            "enable-opentelemetry",
            "opentelemetry-operation-name",
            "opentelemetry-trust-incoming-span",
        ],
        support: Support::Missing(ACCESS_LOG),
        impact: Impact::Harmless,
    },
    Entry {
        names: &[
            "load-balance",
            "upstream-hash-by-subset",
            "upstream-hash-by-subset-size",
            "affinity-canary-behavior",
            "session-cookie-conditional-samesite-none",
        ],
        support: Support::Missing("pods are chosen in turn, by cookie or by hash"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["limit-rate", "limit-rate-after"],
        support: Support::Missing("bandwidth is not limited"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["ssl-ciphers", "ssl-prefer-server-ciphers"],
        support: Support::Missing("Mesh offers only AEAD ciphers with forward secrecy"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["use-port-in-redirects", "relative-redirects"],
        support: Support::Missing("redirects lead to the same place without it"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &[
            "proxy-ssl-verify",
            "proxy-ssl-verify-depth",
            "proxy-ssl-name",
            "proxy-ssl-server-name",
            "proxy-ssl-ciphers",
            "proxy-ssl-protocols",
        ],
        support: Support::Missing("ingress-nginx also ignores it without proxy-ssl-secret"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["fastcgi-index", "fastcgi-params-configmap"],
        support: Support::Missing("it applies only to FastCGI backends"),
        impact: Impact::Harmless,
    },
    Entry {
        names: &["canary-by-header-pattern"],
        support: Support::Missing("use canary-by-header-value"),
        impact: Impact::Routing,
    },
    Entry {
        names: &["proxy-ssl-secret"],
        support: Support::Missing("remove it to connect without certificates"),
        impact: Impact::Routing,
    },
    Entry {
        names: &["auth-proxy-set-headers"],
        support: Support::Missing("use proxy_set_header in an auth-snippet"),
        impact: Impact::Access,
    },
    Entry { names: &["enable-global-auth"], support: Support::Missing("use auth-url"), impact: Impact::Access },
    Entry {
        names: &[
            "enable-modsecurity",
            "enable-owasp-core-rules",
            "modsecurity-snippet",
            "modsecurity-transaction-id",
            "stream-snippet",
        ],
        support: Support::Missing(OTHER_CONTROLLER),
        impact: Impact::Access,
    },
    Entry { names: &["server-snippet"], support: Support::Missing(SNIPPET_RECIPE), impact: Impact::HostAccess },
    Entry { names: &["auth-tls-match-cn"], support: Support::Missing(OTHER_CONTROLLER), impact: Impact::HostAccess },
];

const TRAEFIK: &[Entry] = &[
    Entry { names: &["router.middlewares", "router.entrypoints"], support: Support::Honoured, impact: Impact::Access },
    Entry {
        names: &["router.tls", "router.priority", "router.pathmatcher", "router.rulesyntax"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry { names: &["router.tls.options"], support: Support::Honoured, impact: Impact::HostAccess },
    Entry {
        names: &["service.serversscheme", "service.serverstransport", "service.passhostheader"],
        support: Support::Honoured,
        impact: Impact::Routing,
    },
    Entry {
        names: &[
            "service.sticky",
            "service.sticky.cookie",
            "service.sticky.cookie.name",
            "service.sticky.cookie.secure",
            "service.sticky.cookie.httponly",
            "service.sticky.cookie.samesite",
            "service.sticky.cookie.maxage",
            "service.sticky.cookie.path",
            "service.sticky.cookie.domain",
        ],
        support: Support::Honoured,
        impact: Impact::Harmless,
    },
    Entry { names: &["service.nativelb", "service.nodeportlb"], support: Support::Neutral, impact: Impact::Harmless },
    Entry {
        names: &["router.tls.certresolver", "router.tls.domains.*"],
        support: Support::Missing("list the hosts in spec.tls, and see docs/networking/acme.md"),
        impact: Impact::Harmless,
    },
    Entry { names: &["router.observability.*"], support: Support::Missing(ACCESS_LOG), impact: Impact::Harmless },
    Entry {
        names: &["service.middlewares"],
        support: Support::Missing("use router.middlewares on the Ingress"),
        impact: Impact::Access,
    },
];

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::ingress::{Effect, read};

    #[test]
    fn each_annotation_is_treated_as_its_entry_says() {
        for (prefix, name, entry) in all().filter(|(_, name, _)| !name.starts_with("service.")) {
            let name = format!("{prefix}{name}");
            let problems = read(&json!({ "metadata": { "annotations": { name.clone(): "1" } } })).report.problems;

            match entry.support {
                Support::Neutral => assert_eq!(problems, [], "{name}"),
                Support::Honoured => {
                    let is_unread = problems.iter().any(|problem| problem.why.contains("kind of object"));
                    assert!(!is_unread, "{name}");
                }
                Support::Missing(advice) => {
                    assert!(problems[0].why.contains(advice), "{name}");
                    assert_eq!(problems[0].effect == Effect::Ignored, entry.impact == Impact::Harmless, "{name}");
                }
            }
        }
    }
}
