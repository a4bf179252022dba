//! Finds the IP allowlists that Traefik cannot enforce.
//!
//! Unless its Service has `externalTrafficPolicy: Local`, Traefik sees every client at an address of the pod network.
//! An allowlist then admits everyone or nobody.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use api_json::Value;
use api_views::Service;
use ingress_core::classes::handover::MIDDLEWARES;
use ingress_core::ingress::MIDDLEWARE_GROUPS;

use super::{Problem, TRAEFIK_LABEL};
use crate::View;

/// The suffix of a reference to a Middleware object.
const PROVIDER: &str = "@kubernetescrd";

/// Maximum nesting of chains that is followed. Each level costs one pass over the Middlewares.
const CHAIN_DEPTH_MAX: usize = 8;

/// The Middlewares that need client addresses which Traefik does not get, each as `NAMESPACE-NAME`.
#[derive(Default)]
pub(super) struct BlindAllowlists(BTreeSet<String>);

impl BlindAllowlists {
    pub(super) fn read(view: &dyn View) -> Self {
        if sees_clients(&view.services().labelled("", &[TRAEFIK_LABEL])) {
            return Self::default();
        }

        let kinds = view.catalog().stored();
        let kinds =
            kinds.filter(|kind| MIDDLEWARE_GROUPS.contains(&kind.group()) && kind.plural().starts_with("middleware"));
        Self::of(kinds.flat_map(|kind| view.list(kind, "")).collect())
    }

    /// Finds the allowlists among the Middlewares, and the chains that include one. Each pass follows one more level of
    /// chains.
    fn of(mut middlewares: Vec<Arc<Value>>) -> Self {
        let mut allowlists = Self::default();

        for _ in 0..=CHAIN_DEPTH_MAX {
            middlewares.retain(|middleware| {
                let chained = references(middleware, &middleware["spec"]["chain"]);
                let is_blind = is_allowlist(middleware) || allowlists.find(chained).is_some();
                if is_blind {
                    allowlists.0.insert(identifier(meta::namespace(middleware), meta::name(middleware)));
                }

                !is_blind
            });
        }

        allowlists
    }

    fn find(&self, mut identifiers: impl Iterator<Item = String>) -> Option<String> {
        identifiers.find(|identifier| self.0.contains(identifier))
    }

    /// Returns such a Middleware if an Ingress or one of Traefik's routes uses one.
    pub(super) fn used_by(&self, object: &Value) -> Option<String> {
        let annotated = meta::annotation(object, MIDDLEWARES).unwrap_or_default().split(',');
        let annotated = annotated.map(|name| identifier(meta::namespace(object), name.trim()));

        let rules = object["spec"]["routes"].as_array().into_iter().flatten();
        self.find(annotated.chain(rules.flat_map(|rule| references(object, rule))))
    }

    /// Reports an object that Traefik serves with such a Middleware.
    pub(super) fn problem(&self, object: &Value) -> Option<Problem> {
        let message = format!(
            "the allowlist of Middleware {} admits everyone or nobody, because Traefik sees all clients at addresses \
             of the pod network: use an address pool, and set externalTrafficPolicy: Local on Traefik's Service",
            self.used_by(object)?
        );
        Some(Problem::new(object, "AllowlistIneffective", message))
    }
}

/// Returns whether Traefik, which has these Services, sees the real addresses of its clients.
///
/// With only ClusterIP Services, Traefik uses host ports or a tunnel. Without any Service, it is still being installed.
fn sees_clients(services: &[Service]) -> bool {
    !services.is_empty() && services.iter().all(|service| service.spec().external_traffic_policy() != "Cluster")
}

fn is_allowlist(middleware: &Value) -> bool {
    // A strategy takes the address from a header.
    let lists = ["ipAllowList", "ipWhiteList"].map(|kind| &middleware["spec"][kind]);
    lists.iter().any(|list| list.is_object() && list["ipStrategy"].is_null())
}

/// Iterates over the Middlewares that a rule or chain of `owner` refers to.
fn references<'a>(owner: &'a Value, holder: &'a Value) -> impl Iterator<Item = String> + 'a {
    holder["middlewares"].as_array().into_iter().flatten().map(|reference| {
        let namespace = reference["namespace"].as_str().unwrap_or(meta::namespace(owner));
        identifier(namespace, reference["name"].as_str().unwrap_or_default())
    })
}

/// Returns the name by which Traefik knows a Middleware.
fn identifier(namespace: &str, name: &str) -> String {
    let joined = name.strip_suffix(PROVIDER).map_or_else(|| format!("{namespace}-{name}"), str::to_owned);

    // Traefik replaces each run of other characters with one dash.
    let words = joined.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn finds_allowlists_through_annotations_routes_and_chains() {
        let object = |name: &str, spec: Value| json!({ "metadata": { "namespace": "a", "name": name }, "spec": spec });
        let middlewares = [
            object("chain", json!({ "chain": { "middlewares": [{ "name": "lan.only" }] } })),
            object("lan.only", json!({ "ipAllowList": {} })),
            object("header", json!({ "ipAllowList": { "ipStrategy": { "depth": 1 } } })),
        ];
        let allowlists = BlindAllowlists::of(middlewares.map(Arc::new).into());

        let ingress = |list: &str| json!({ "metadata": { "annotations": { MIDDLEWARES: list } } });
        let route = |reference: Value| object("route", json!({ "routes": [{ "middlewares": [reference] }] }));
        for (user, expected) in [
            (ingress("a-header@kubernetescrd, a-lan-only@kubernetescrd"), Some("a-lan-only")),
            (ingress(""), None),
            (route(json!({ "name": "chain" })), Some("a-chain")),
            (route(json!({ "name": "chain", "namespace": "b" })), None),
        ] {
            assert_eq!(allowlists.used_by(&user).as_deref(), expected, "{user}");
        }
    }
}
