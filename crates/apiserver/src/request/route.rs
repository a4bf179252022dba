//! Maps a path to an object or collection, and an HTTP method to a verb.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-uris>.

use api::catalog::Catalog;
use api::kinds::{Kind, Subresource};
pub use api_common::request::Verb;
use http::Method;

use crate::http::query::{Query, decode};

/// Maximum number of path segments to parse. The longest API path has eight.
const MAX_SEGMENTS: usize = 16;

/// The pod and Service subresource that accepts further path segments.
pub const PROXY: &str = "proxy";

/// An object, a collection or a subresource.
#[derive(Clone, Debug)]
pub struct Target {
    /// The kind.
    pub kind: Kind,
    /// The subresource, if any.
    pub sub: Option<&'static Subresource>,
    /// The namespace. Empty for all namespaces and for cluster-scoped kinds.
    pub namespace: String,
    /// The object name. Empty for a collection.
    pub name: String,
}

impl Target {
    /// Creates a target without a subresource.
    pub fn new(kind: &Kind, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { kind: kind.clone(), sub: None, namespace: namespace.into(), name: name.into() }
    }

    /// Returns the verb for an HTTP method on this target.
    #[must_use]
    pub fn verb(&self, method: &Method, query: &Query) -> Option<Verb> {
        let named = !self.name.is_empty();
        Some(match *method {
            Method::GET | Method::HEAD if query.flag("watch") && !named => Verb::Watch,
            Method::GET | Method::HEAD if named => Verb::Get,
            Method::GET | Method::HEAD => Verb::List,
            Method::POST if !named || self.sub.is_some() => Verb::Create,
            Method::PUT if named => Verb::Update,
            Method::PATCH if named => Verb::Patch,
            Method::DELETE if named => Verb::Delete,
            Method::DELETE => Verb::DeleteCollection,
            Method::OPTIONS if self.is_proxy() => Verb::Options,
            _ => return None,
        })
    }

    /// Returns the target's URL path.
    #[must_use]
    pub fn path(&self) -> String {
        let group = self.kind.group();
        let version = self.kind.version();
        let plural = self.kind.plural();
        let namespace = if self.kind.namespaced() { self.namespace.as_str() } else { "" };
        let segments = [
            if group.is_empty() { "api" } else { "apis" },
            group,
            version,
            if namespace.is_empty() { "" } else { "namespaces" },
            namespace,
            plural,
            &self.name,
            self.sub.map_or("", |sub| sub.name),
        ];
        segments.into_iter().filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
    }

    /// Returns whether this is the `proxy` subresource.
    #[must_use]
    pub fn is_proxy(&self) -> bool {
        self.sub.is_some_and(|sub| sub.name == PROXY)
    }

    /// Converts the target and query to a watch of the collection. A named object becomes a field selector.
    #[must_use]
    pub fn into_watch(mut self, query: &mut Query) -> Self {
        query.set("watch", "true");
        if !self.name.is_empty() {
            query.set("fieldSelector", &format!("metadata.name={}", self.name));
            self.name.clear();
        }
        if !self.kind.namespaced() {
            self.namespace.clear();
        }
        self
    }

    /// Returns whether the target can be rendered as a Table. Reviews cannot, nor can subresources with their own type,
    /// except `scale`.
    #[must_use]
    pub fn has_tables(&self) -> bool {
        let whole = self.sub.is_none_or(|sub| sub.name == "scale" || self.kind.is_body_of(sub));
        self.kind.verbs().contains(&"get") && whole
    }

    /// Returns whether the target supports `verb`.
    #[must_use]
    pub fn serves(&self, verb: Verb) -> bool {
        if verb == Verb::Options {
            return self.is_proxy();
        }

        let verbs = self.sub.map_or(self.kind.verbs(), |sub| sub.verbs);
        if !verbs.contains(&verb.as_str()) {
            return false;
        }

        // A request for all namespaces can only read, or create an object that is not stored.
        let spans_namespaces = self.kind.namespaced() && self.namespace.is_empty();
        let is_virtual_create = !self.kind.is_stored() && verb == Verb::Create;
        !spans_namespaces || verb.reads() || is_virtual_create
    }
}

/// Returns the decoded, non-empty segments of a path.
#[must_use]
pub fn segments(path: &str) -> Vec<String> {
    path.split('/').filter(|s| !s.is_empty()).take(MAX_SEGMENTS).map(|s| decode(s, false)).collect()
}

/// Removes the `watch` segment from a legacy watch path such as `/api/v1/watch/...`. Returns whether it was present.
pub fn strip_watch_segment(segments: &mut Vec<String>) -> bool {
    // The segment follows `api/<version>` or `apis/<group>/<version>`.
    let at = if segments.first().is_some_and(|first| first == "api") { 2 } else { 3 };
    let found = segments.get(at).is_some_and(|segment| segment == "watch");
    if found {
        segments.remove(at);
    }
    found
}

/// Resolves a path under `/api/<version>` or `/apis/<group>/<version>` to a target.
#[must_use]
pub fn target(catalog: &Catalog, segments: &[String]) -> Option<Target> {
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    match segments.as_slice() {
        ["api", version, rest @ ..] => in_group(catalog, "", version, rest),
        ["apis", group, version, rest @ ..] if !group.is_empty() => in_group(catalog, group, version, rest),
        _ => None,
    }
}

/// Resolves the path segments that follow the group and version. As upstream, a Namespace's own name is also its
/// namespace.
fn in_group(catalog: &Catalog, group: &str, version: &str, rest: &[&str]) -> Option<Target> {
    let (namespace, plural, rest) = match rest {
        ["namespaces"] => ("", "namespaces", &[][..]),
        ["namespaces", name, sub @ ("status" | "finalize")] if group.is_empty() => {
            return with_subresource(
                Target::new(catalog.by_resource(group, version, "namespaces")?, *name, *name),
                sub,
            );
        }
        ["namespaces", name] if group.is_empty() => {
            return Some(Target::new(catalog.by_resource(group, version, "namespaces")?, *name, *name));
        }
        ["namespaces", namespace, plural, rest @ ..] => (*namespace, *plural, rest),
        [plural, rest @ ..] => ("", *plural, rest),
        [] => return None,
    };

    let kind = catalog.by_resource(group, version, plural)?;
    let scope_matches = kind.namespaced() || namespace.is_empty();
    let target = |name: &str| scope_matches.then(|| Target::new(kind, namespace, name));

    match rest {
        [] => target(""),
        [name] => target(name).filter(|found| !kind.namespaced() || !found.namespace.is_empty()),
        [name, sub] => {
            with_subresource(target(name).filter(|found| !kind.namespaced() || !found.namespace.is_empty())?, sub)
        }
        // The remaining segments are the proxied path.
        // The path must have a namespace exactly if the kind is namespaced.
        [name, sub @ PROXY, ..] if kind.namespaced() != namespace.is_empty() => with_subresource(target(name)?, sub),
        _ => None,
    }
}

fn with_subresource(target: Target, sub: &str) -> Option<Target> {
    let sub = target.kind.subresource(sub)?;
    Some(Target { sub: Some(sub), ..target })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, expect: Option<(&str, &str, &str, &str)>) {
        let found = target(&Catalog::built_in(), &segments(path));
        if let Some(target) = found.as_ref().filter(|target| !target.is_proxy()) {
            assert_eq!(target.path(), decode(path, false));
        }
        let found = found
            .as_ref()
            .map(|t| (t.kind.plural(), t.sub.map_or("", |s| s.name), t.namespace.as_str(), t.name.as_str()));
        assert_eq!(found, expect, "{path}");
    }

    fn check_watch(path: &str, expect: (&str, &str, Option<&str>)) {
        let mut segments = segments(path);
        let mut query = Query::default();
        assert!(strip_watch_segment(&mut segments), "{path}");
        let target = target(&Catalog::built_in(), &segments).expect("there").into_watch(&mut query);
        assert_eq!(target.verb(&Method::GET, &query), Some(Verb::Watch));
        assert_eq!((target.kind.plural(), target.namespace.as_str(), query.get("fieldSelector")), expect, "{path}");
    }

    #[test]
    fn legacy_watch_paths_are_equivalent() {
        check_watch("/api/v1/watch/pods", ("pods", "", None));
        check_watch("/apis/apps/v1/watch/namespaces/a/deployments", ("deployments", "a", None));
        check_watch("/api/v1/watch/namespaces/a/pods/b", ("pods", "a", Some("metadata.name=b")));
        check_watch("/api/v1/watch/namespaces/a", ("namespaces", "", Some("metadata.name=a")));
        assert!(!strip_watch_segment(&mut segments("/api/v1/namespaces/watch")));
    }

    #[test]
    fn resolves_paths_to_targets() {
        check("/api/v1/configmaps", Some(("configmaps", "", "", "")));
        check("/api/v1/namespaces/a/configmaps", Some(("configmaps", "", "a", "")));
        check("/api/v1/namespaces/a/configmaps/b", Some(("configmaps", "", "a", "b")));
        check("/api/v1/namespaces", Some(("namespaces", "", "", "")));
        check("/api/v1/namespaces/a", Some(("namespaces", "", "a", "a")));
        check("/api/v1/namespaces/a/status", Some(("namespaces", "status", "a", "a")));
        check("/api/v1/namespaces/a/serviceaccounts/b/token", Some(("serviceaccounts", "token", "a", "b")));
        check("/api/v1/nodes/n/status", Some(("nodes", "status", "", "n")));
        check(
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/system%3Anode",
            Some(("clusterroles", "", "", "system:node")),
        );
        check("/apis/coordination.k8s.io/v1/namespaces/x/leases", Some(("leases", "", "x", "")));
        check("/api/v1/configmaps/b", None);
        check("/api/v1/namespaces/a/nodes", None);
        check("/api/v1/nothings", None);
        check("/api/v1", None);
        check("/apis/x/v1/configmaps", None);
        check("/api/v1/nodes/n/status/more", None);
        check("/api/v1/namespaces/a/pods/b/proxy", Some(("pods", "proxy", "a", "b")));
        check("/api/v1/nodes/b:10250/proxy/stats/summary", Some(("nodes", "proxy", "", "b:10250")));
        check("/api/v1/pods/b/proxy/c", None);
        check("/api/v1/namespaces/a/pods/b:80/proxy/c/../d", Some(("pods", "proxy", "a", "b:80")));
        check("/api/v1/namespaces/a/services/https:b:web/proxy/", Some(("services", "proxy", "a", "https:b:web")));
        check("/api/v1/namespaces/a/configmaps/b/proxy/c", None);
    }
}
