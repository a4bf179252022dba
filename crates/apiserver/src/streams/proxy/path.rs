//! Splits `proxy` paths into the API prefix and the backend's path, and rewrites the backend's redirects.

use http::Uri;

use crate::egress::path::clean;

/// Number of segments through `proxy`: `api`, version, resource, name, `proxy`.
const PREFIX_SEGMENTS: usize = 5;

/// Namespaced paths have this segment and the namespace before the resource.
const IN_NAMESPACE: &str = "namespaces";

/// A request path, split into the API's part and the backend's part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProxyPath {
    /// The path through `proxy`, without a trailing slash.
    pub(super) prefix: String,
    /// The backend's path: empty, or normalized and absolute.
    pub(super) rest: String,
}

impl ProxyPath {
    /// Splits a raw request path.
    pub(super) fn of(path: &str) -> Self {
        let mut prefix = String::new();
        let mut rest = path;

        let is_in_namespace = path.split('/').filter(|segment| !segment.is_empty()).nth(2) == Some(IN_NAMESPACE);
        for _ in 0..PREFIX_SEGMENTS + if is_in_namespace { 2 } else { 0 } {
            let segment = rest.trim_start_matches('/');
            let end = segment.find('/').unwrap_or(segment.len());
            prefix = format!("{prefix}/{}", &segment[..end]);
            rest = &segment[end..];
        }
        Self { prefix, rest: clean(rest) }
    }

    /// Returns the URI to request from the backend.
    pub(super) fn target(&self, query: Option<&str>) -> Result<Uri, String> {
        let path = if self.rest.is_empty() { "/" } else { &self.rest };
        let whole = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        whole.parse().map_err(|error| format!("the path {path:?} is invalid: {error}"))
    }

    /// Returns the full path as the client sees it.
    pub(super) fn full_path(&self) -> String {
        format!("{}{}", self.prefix, self.rest)
    }

    /// Rewrites a redirect to the pod itself so that it goes through the proxy. `pod` is the pod's authority, and
    /// `client_host` is the host that the client used.
    pub(super) fn location(&self, to: &str, pod: &str, client_host: &str) -> String {
        let (host, from_root) = split_host(to);
        let is_other_host = host.is_some_and(|host| host != pod && host != client_host);
        if is_other_host || !from_root.starts_with('/') {
            return to.to_owned();
        }

        let end = from_root.find(['?', '#']).unwrap_or(from_root.len());
        let (path, after) = from_root.split_at(end);
        let path = clean(path);
        let has_prefix =
            path == self.prefix || path.strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with('/'));
        if has_prefix { format!("{path}{after}") } else { format!("{}{path}{after}", self.prefix) }
    }
}

/// Splits a URL into its authority, if any, and the rest.
fn split_host(url: &str) -> (Option<&str>, &str) {
    let scheme = url
        .find(':')
        .filter(|at| url[..*at].bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)));
    let after = scheme.map_or(url, |at| &url[at + 1..]);
    let Some(after) = after.strip_prefix("//") else { return (None, url) };
    let end = after.find(['/', '?', '#']).unwrap_or(after.len());
    (Some(&after[..end]), &after[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "/api/v1/namespaces/a/pods/b:80/proxy";

    fn proxy_path(rest: &str) -> ProxyPath {
        ProxyPath::of(&format!("{PREFIX}{rest}"))
    }

    #[test]
    fn normalizes_backend_path_within_root() {
        let check = |rest: &str, expect: &str| {
            let found = proxy_path(rest);
            assert_eq!((found.prefix.as_str(), found.rest.as_str()), (PREFIX, expect), "{rest}");
        };
        check("", "");
        let of_node = ProxyPath::of("/api/v1/nodes/n/proxy/metrics/cadvisor");
        assert_eq!((of_node.prefix.as_str(), of_node.rest.as_str()), ("/api/v1/nodes/n/proxy", "/metrics/cadvisor"));
        check("/", "/");
        check("/x/y", "/x/y");
        check("/x//y/", "/x/y/");
        check("/../../secrets", "/secrets");
        check("/x/%2e%2E/y/./z", "/y/z");
        check("/x/..", "/");
        check("/a%2Fb/%20", "/a%2Fb/%20");
        assert_eq!(ProxyPath::of("//api//v1/namespaces/a//pods/b:80/proxy/x").full_path(), format!("{PREFIX}/x"));
    }

    #[test]
    fn forwards_query() {
        let check = |rest: &str, query: Option<&str>, expect: &str| {
            assert_eq!(proxy_path(rest).target(query).map(|uri| uri.to_string()), Ok(expect.to_owned()));
        };
        check("", Some("a=%20&b"), "/?a=%20&b");
        check("/x", None, "/x");
        check("/x/", Some(""), "/x/?");
    }

    #[test]
    fn rewrites_redirects_to_the_pod() {
        let check = |to: &str, expect: &str| {
            assert_eq!(
                proxy_path("/x").location(to, "10.42.0.5:80", "localhost:8001"),
                expect.replace('^', PREFIX),
                "{to}"
            );
        };
        check("/login?to=/x#top", "^/login?to=/x#top");
        check("/", "^/");
        check("/a/../../b/", "^/b/");
        check("http://10.42.0.5:80/login", "^/login");
        check("https://localhost:8001/login", "^/login");
        check("//10.42.0.5:80/login", "^/login");
        check(&format!("{PREFIX}/y"), "^/y");
        check(&format!("{PREFIX}y"), "^^y");
        check("next", "next");
        check("?page=2", "?page=2");
        check("http://10.42.0.5:80", "http://10.42.0.5:80");
        check("https://example.com/login", "https://example.com/login");
        check("//example.com/login", "//example.com/login");
        check("mailto:somebody", "mailto:somebody");
    }
}
