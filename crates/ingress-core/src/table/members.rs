//! Finds the routes that make up a host: those that name it, and all those of a host that it is an alias of.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::object::{CompiledRoute, Entry, HostPart, ObjectId, Purpose};
use crate::source::{Dialect, Rule};

/// The objects that name each host pattern.
#[derive(Debug, Default)]
pub(super) struct HostIndex(HashMap<String, BTreeMap<ObjectId, Arc<HostPart>>>);

/// A route of a host.
pub(super) struct Member<'a> {
    pub(super) route: &'a CompiledRoute,
    /// The route's entries, with their canaries.
    pub(super) entries: Vec<Entry>,
    /// The host that the route names, if the compiled host is only an alias of it.
    pub(super) primary: Option<&'a str>,
    /// Whether the route names a host at all.
    pub(super) is_named: bool,
}

/// The order in which ingress-nginx reads Ingresses. Within one second, the last name comes first.
pub(super) fn nginx_order(id: &ObjectId) -> impl Ord + use<'_> {
    (&id.created, Reverse(&id.name))
}

/// The name by which ingress-nginx sorts a host. If several hosts have the same alias, the first one gets it.
pub(super) fn server_name(pattern: &str) -> &str {
    if pattern.is_empty() { "_" } else { pattern }
}

fn is_nginx(route: &CompiledRoute) -> bool {
    route.routing.is_some_and(|routing| routing.dialect == Dialect::Nginx)
}

impl HostIndex {
    pub(super) fn insert(&mut self, pattern: &str, id: &ObjectId, part: Arc<HostPart>) {
        self.0.entry(pattern.to_owned()).or_default().insert(id.clone(), part);
    }

    pub(super) fn remove(&mut self, pattern: &str, id: &ObjectId) {
        let Some(parts) = self.0.get_mut(pattern) else { return };
        parts.remove(id);
        if parts.is_empty() {
            self.0.remove(pattern);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the objects that name a pattern, oldest first.
    pub(super) fn parts<'a>(
        &'a self,
        pattern: &str,
    ) -> impl Iterator<Item = (&'a ObjectId, &'a Arc<HostPart>)> + use<'a> {
        self.0.get(pattern).into_iter().flatten()
    }

    fn routes<'a>(&'a self, pattern: &str) -> impl Iterator<Item = &'a CompiledRoute> + use<'a> {
        self.parts(pattern).flat_map(|(_, part)| &part.routes).map(Arc::as_ref)
    }

    /// Returns the other patterns whose members depend on the objects of `pattern`.
    pub(super) fn dependents(&self, pattern: &str) -> impl Iterator<Item = String> {
        let deep_wildcard = pattern.starts_with("*.").then(|| format!("*{pattern}"));
        self.parts(pattern).flat_map(|(_, part)| part.aliases.clone()).chain(deep_wildcard)
    }

    /// Returns the routes of a host, oldest first.
    pub(super) fn members(&self, pattern: &str) -> Vec<Member<'_>> {
        // In ingress-nginx, a host with rules of its own is neither redirected nor an alias.
        let written = crate::host::written(pattern);
        let has_nginx = |purpose| self.routes(written).any(|route| route.purpose == purpose && is_nginx(route));
        let has_paths = has_nginx(Purpose::Paths);
        // A host that is taken cannot become an alias in ingress-nginx.
        let is_taken = has_paths || has_nginx(Purpose::WwwRedirect);

        let mut direct = Vec::new();
        let mut primaries = BTreeMap::new();
        let mut nginx_primaries = Vec::new();
        for route in self.routes(pattern) {
            let id = &route.scope.id;
            match &route.purpose {
                // An object that was denied the primary host must not publish the rules of its owner.
                Purpose::AliasOf(primary) if !self.has_route(primary, id) => direct.push(route),
                Purpose::AliasOf(primary) if !is_nginx(route) => _ = primaries.entry(&**primary).or_insert(id),
                Purpose::AliasOf(primary) if is_taken || !self.names_aliases(primary, id) => {}
                Purpose::AliasOf(primary) => nginx_primaries.push((&**primary, id)),
                Purpose::WwwRedirect if has_paths => {}
                _ => direct.push(route),
            }
        }
        primaries.extend(nginx_primaries.into_iter().min_by_key(|(primary, _)| server_name(primary)));
        primaries.remove(pattern);

        let mut members = self.link_canaries(pattern, direct, None);
        for (primary, id) in primaries {
            let routes = self.routes(primary).filter(|route| {
                // Any namespace can add rules without a host. They must not receive the requests for another's alias.
                let is_trusted = !primary.is_empty() || route.scope.id.namespace() == id.namespace();
                is_trusted && matches!(route.purpose, Purpose::Paths | Purpose::Solver | Purpose::WholeHost)
            });
            members.extend(self.link_canaries(primary, routes.collect(), Some(primary)));
        }
        members.sort_by_key(|member| &member.route.scope.id);
        members
    }

    fn has_route(&self, pattern: &str, id: &ObjectId) -> bool {
        self.0.get(pattern).and_then(|parts| parts.get(id)).is_some_and(|part| !part.routes.is_empty())
    }

    /// Whether ingress-nginx takes a host's aliases from this object. It uses only the first Ingress that has any.
    fn names_aliases(&self, pattern: &str, id: &ObjectId) -> bool {
        let naming = self.parts(pattern).filter(|(_, part)| !part.aliases.is_empty() && !part.routes.is_empty());
        let rivals = naming.map(|(other, _)| other).filter(|other| other.namespace() == id.namespace());
        rivals.min_by_key(|other| nginx_order(other)) == Some(id)
    }

    /// Gives each rule of an Ingress the oldest canary with the same namespace, host and path.
    fn link_canaries<'a>(
        &self,
        pattern: &str,
        routes: Vec<&'a CompiledRoute>,
        primary: Option<&'a str>,
    ) -> Vec<Member<'a>> {
        let mut parts: Vec<_> = self.parts(pattern).filter(|(_, part)| !part.canaries.is_empty()).collect();
        if routes.iter().copied().any(is_nginx) {
            parts.sort_by_key(|&(id, _)| nginx_order(id));
        }

        let mut canaries = HashMap::new();
        for (id, part) in parts {
            for canary in &part.canaries {
                canaries.entry((id.namespace(), canary.path.as_str())).or_insert(canary);
            }
        }

        let link = |entry: &Entry| match canaries.get(&(entry.scope.id.namespace(), entry.rule.path.as_str())) {
            Some(canary) if entry.rule.object.is_ingress && !entry.rule.backends.is_empty() => {
                let rule = Rule { canary: Some(Arc::clone(canary)), ..Rule::clone(&entry.rule) };
                Entry { rule: Arc::new(rule), ..entry.clone() }
            }
            _ => entry.clone(),
        };
        routes
            .into_iter()
            .map(|route| Member {
                route,
                entries: route.entries.iter().map(link).collect(),
                primary,
                is_named: !pattern.is_empty(),
            })
            .collect()
    }
}
