//! Finds the protected paths of an Ingress that another object of the same host serves without protection.
//!
//! The real controllers route such a mistake the same way, so Mesh only reports it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use api_views::Ingress;
use http::{HeaderMap, Method};

use crate::classes::handover;
use crate::ingress::HTTPS;
use crate::{Name, RouteRequest, Source, Table, Target};

/// The usual ways to write "and everything below" at the end of a path.
const SUBTREE_SUFFIXES: [&str; 6] = ["(/|$)(.*)", "(/|$)", "(/.*)?", "(.*)", ".*", "*"];

/// The sources that have routes for a host on the nodes' addresses.
#[derive(Debug, Default)]
struct Host<'a> {
    sources: BTreeMap<&'a Name, &'a Source>,
    table: OnceCell<Table>,
}

/// Routes sample requests as the proxies would.
#[derive(Debug)]
pub struct OpenPaths<'a> {
    sources: &'a BTreeMap<Name, Source>,
    hosts: BTreeMap<&'a str, Host<'a>>,
}

impl<'a> OpenPaths<'a> {
    /// Indexes the published sources, which have names such as `ingresses/web`.
    #[must_use]
    pub fn new(sources: &'a BTreeMap<Name, Source>) -> Self {
        let mut hosts: BTreeMap<&str, Host<'_>> = BTreeMap::new();
        for (name, source) in sources {
            for host in source.routes.iter().flat_map(|route| &route.hosts) {
                hosts.entry(host).or_default().sources.insert(name, source);
            }
        }

        Self { sources, hosts }
    }

    /// Returns the first such host and path of the Ingress whose source would have this name.
    #[must_use]
    pub fn find(&self, name: &Name, ingress: &Ingress) -> Option<String> {
        let options = self.sources.get(name).and_then(|source| source.options.as_ref());
        if handover::protection(ingress.as_value()).is_none() && !options.is_some_and(|options| options.is_restricted())
        {
            return None;
        }

        ingress.spec().rules().iter().find_map(|rule| {
            let host = self.hosts.get(rule.host()).filter(|host| host.sources.keys().any(|other| *other != name))?;
            let mut paths = rule.http().paths().iter().filter_map(|path| literal(path.path()));

            // A public `Exact` rule, or one for the rest of the site, opens only one of the two on purpose.
            let open = paths
                .find(|path| host.is_open(rule.host(), path) && host.is_open(rule.host(), &format!("{path}/x")))?;
            Some(format!("{}{open}", rule.host()))
        })
    }
}

impl Host<'_> {
    fn is_open(&self, host: &str, path: &str) -> bool {
        let Ok(target) = Target::new(host, path) else { return false };
        let request = RouteRequest { port: HTTPS, target: &target, method: &Method::GET, headers: &HeaderMap::new() };

        let Some(route) = self.table.get_or_init(|| self.compile()).find(&request) else { return false };
        !route.rule.backends.is_empty() && !route.rule.is_restricted() && route.guards.is_empty()
    }

    fn compile(&self) -> Table {
        let names: Vec<String> = self.sources.keys().map(|name| format!("{}/{}", name.namespace, name.name)).collect();
        Table::new(names.iter().map(String::as_str).zip(self.sources.values().copied()))
    }
}

/// Returns a path that the author certainly meant to cover.
fn literal(path: &str) -> Option<&str> {
    let start = SUBTREE_SUFFIXES.iter().find_map(|suffix| path.strip_suffix(suffix)).unwrap_or(path);
    (!start.contains(['(', '[', '{', '*', '+', '?', '|', '^', '$', '\\'])).then_some(start)
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;
    use crate::ingress;

    fn web(path: &str, year: u32, annotations: Value) -> Ingress {
        let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
        let paths = json!([{ "path": path, "pathType": "ImplementationSpecific", "backend": backend }]);
        let created = format!("{year}-01-01T00:00:00Z");

        Ingress::from(json!({
            "metadata": { "namespace": "a", "creationTimestamp": created, "annotations": annotations },
            "spec": { "ingressClassName": "mesh", "rules": [{ "host": "a.test", "http": { "paths": paths } }] },
        }))
    }

    #[test]
    fn a_protection_without_effect_is_found() {
        for (path, is_regex, is_served, expected) in [
            ("/admin", false, true, None),
            ("/admin", false, false, Some("a.test/admin")),
            ("/", false, true, Some("a.test/")),
            ("/admin(/|$)(.*)", false, true, Some("a.test/admin")),
            ("/admin(/|$)(.*)", true, true, None),
            ("/users/[0-9]+", true, true, None),
        ] {
            let annotations = json!({
                "nginx.ingress.kubernetes.io/whitelist-source-range": "10.0.0.0/8",
                "nginx.ingress.kubernetes.io/use-regex": is_regex.to_string(),
            });
            let protected = web(path, 2021, annotations);
            let name = Name::new("a", "ingresses/protected");

            let public = ingress::read(web("/", 2020, json!({})).as_value()).source;
            let mut sources = BTreeMap::from([(Name::new("a", "ingresses/public"), public)]);
            sources.extend(is_served.then(|| (name.clone(), ingress::read(protected.as_value()).source)));

            assert_eq!(OpenPaths::new(&sources).find(&name, &protected).as_deref(), expected, "{path} {is_regex}");
        }
    }
}
