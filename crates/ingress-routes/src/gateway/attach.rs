//! Attaches routes to their parent Gateways: determines which listeners accept them and for which hosts. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#parentreference>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::kinds::read::{items, text};
use api::meta;
use api_json::{Value, json};
use imbl::OrdMap;

use super::evaluator::{GATEWAYS, TrackedLookup};
use super::listener::{Fault, Gateway, Listener, pattern};
use super::{CONTROLLER, GROUP, condition, grpc, http, reference};
use crate::claims::Claimant;
use crate::host;
use crate::regex::budget;
use crate::source::{Dedicated, LEVEL, Name, Route, Rule, Source};

/// The route resources.
pub(super) const ROUTES: [&str; 3] = ["httproutes", "grpcroutes", "tlsroutes"];

/// The translated rules of a route.
#[derive(Default)]
pub(super) struct ParsedRules {
    pub(super) rules: Vec<Rule>,
    /// Why the route is not accepted.
    pub(super) refused: Option<Fault>,
    /// A reference that cannot be resolved.
    pub(super) unresolved: Option<Fault>,
    /// Memory used by its regular expressions.
    pub(super) regex_bytes: usize,
}

/// A route that refers to one of mesh's Gateways, or used to.
#[derive(Debug)]
pub(super) struct Attached {
    /// Its status for each parent.
    pub(super) parents: Vec<Value>,
    /// The part of it that is served.
    pub(super) source: Option<Source>,
    /// The indexes of the listeners that accept it, by Gateway.
    pub(super) listener_indexes: BTreeMap<Name, Vec<usize>>,
}

/// Attaches a route to the mesh Gateways that it refers to. Returns `None` if it is unrelated to them.
pub(super) fn attach(
    plural: &str,
    route: &Value,
    gateways: &OrdMap<Name, Arc<Gateway>>,
    lookup: &TrackedLookup<'_>,
) -> Option<Attached> {
    let created = text(route, "/metadata/creationTimestamp").to_owned();
    let mut source = Source { needs: LEVEL, created, ..Source::default() };
    let (own, mut parents) = (meta::namespace(route).to_owned(), Vec::new());
    let hosts: Vec<String> = items(route, "/spec/hostnames").iter().filter_map(Value::as_str).map(pattern).collect();
    let (mut read, mut listener_indexes) = (None, BTreeMap::<Name, Vec<usize>>::new());
    for parent in items(route, "/spec/parentRefs") {
        if !["", GROUP].contains(&text(parent, "/group")) || !["", "Gateway"].contains(&text(parent, "/kind")) {
            continue;
        }
        let name = reference::name(parent, &own);
        lookup.track(GATEWAYS, &name);
        let Some(gateway) = gateways.get(&name) else { continue };
        let read = read.get_or_insert_with(|| read_rules(plural, route, lookup));
        source.regex_bytes = read.regex_bytes;
        let chosen = choose(gateway, parent, route, &hosts, lookup);
        let refused =
            chosen.as_ref().err().copied().map(|reason| (reason, String::new())).or_else(|| read.refused.clone());
        for (at, hosts) in chosen.into_iter().flatten() {
            listener_indexes.entry(name.clone()).or_default().push(at);
            let listener = &gateway.listeners[at];
            if !listener.is_served() {
                continue;
            }
            // The Gateway claims the listener's host and shares it with routes. A route must claim a narrower host
            // itself.
            let (shared, narrower): (Vec<_>, Vec<_>) = hosts.into_iter().partition(|host| *host == listener.host);
            let claimant = Claimant { namespace: own.clone(), gateway: Some(name.clone()), listener: false };
            for (hosts, claimant) in [(shared, gateway.claimant()), (narrower, claimant)] {
                if !hosts.is_empty() {
                    let (ports, except) = (vec![listener.port], gateway.others(listener));
                    let (passthrough, rules, claimant) = (plural == "tlsroutes", read.rules.clone(), Some(claimant));
                    add(
                        &mut source,
                        gateway,
                        Route { ports, hosts, except, passthrough, rules, claimant, alias_of: None },
                    );
                }
            }
        }
        let condition_for = |kind: &str, fault: &Option<Fault>| match fault {
            None => condition(kind, true, kind, "", route),
            Some((reason, message)) => condition(kind, false, reason, message, route),
        };
        parents.push(json!({
            "parentRef": parent, "controllerName": CONTROLLER,
            "conditions": [condition_for("Accepted", &refused), condition_for("ResolvedRefs", &read.unresolved)],
        }));
    }
    let was_ours = || items(route, "/status/parents").iter().any(|one| text(one, "/controllerName") == CONTROLLER);
    if parents.is_empty() && !was_ours() {
        return None;
    }
    source.claim_hosts();
    let is_served = !(source.routes.is_empty() && source.dedicated.is_empty());
    Some(Attached { parents, source: is_served.then_some(source), listener_indexes })
}

fn read_rules(plural: &str, route: &Value, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut read = match plural {
        "httproutes" => http::read(route, lookup),
        "grpcroutes" => grpc::read(route, lookup),
        _ => http::read_tls(route, lookup),
    };
    let usage = budget::limit(read.rules.iter_mut().collect());
    let invalid = usage.error.map(|why| ("UnsupportedValue", format!("{why}; the affected rules return 503")));
    ParsedRules { refused: read.refused.or(invalid), regex_bytes: usage.bytes, ..read }
}

/// Adds a route to the shared or dedicated addresses of its Gateway.
fn add(source: &mut Source, gateway: &Gateway, route: Route) {
    match gateway.is_dedicated() {
        true => {
            source.dedicated.push(Dedicated { gateway: gateway.name(), routes: vec![route], ..Dedicated::default() })
        }
        false => source.routes.push(route),
    }
}

/// Returns the indexes of the listeners that accept a route, each with its hosts, or the reason why none does.
fn choose(
    gateway: &Gateway,
    parent: &Value,
    route: &Value,
    hosts: &[String],
    lookup: &TrackedLookup<'_>,
) -> Result<Vec<(usize, Vec<String>)>, &'static str> {
    let (section, port) = (text(parent, "/sectionName"), parent.get("port").and_then(Value::as_u64));
    let named = |one: &Listener| {
        ["", text(&one.spec, "/name")].contains(&section) && port.is_none_or(|port| port == u64::from(one.port))
    };
    let named: Vec<_> = gateway.listeners.iter().enumerate().filter(|(_, one)| named(one)).collect();
    if named.is_empty() {
        return Err("NoMatchingParent");
    }
    let own = gateway.name().namespace;
    let open = |one: &Listener| {
        one.kinds.contains(&meta::kind(route)) && one.allows_namespace(meta::namespace(route), &own, lookup)
    };
    let open: Vec<_> = named.into_iter().filter(|(_, one)| one.is_accepted() && open(one)).collect();
    if open.is_empty() {
        return Err("NotAllowedByListeners");
    }
    let both = open.into_iter().map(|(at, one)| (at, common(&one.host, hosts)));
    let both: Vec<_> = both.filter(|(_, hosts)| !hosts.is_empty()).collect();
    if both.is_empty() { Err("NoMatchingListenerHostname") } else { Ok(both) }
}

/// Returns whether every host that matches `narrow` also matches `wide`.
pub(super) fn covers(wide: &str, narrow: &str) -> bool {
    match narrow.strip_prefix("**") {
        Some(suffix) => wide.is_empty() || wide.strip_prefix("**").is_some_and(|wide| suffix.ends_with(wide)),
        None if narrow.is_empty() => wide.is_empty(),
        None => host::matches_pattern(wide, narrow),
    }
}

/// Returns the intersection of a listener's and a route's hosts.
fn common(listener: &str, route: &[String]) -> Vec<String> {
    if route.is_empty() {
        return vec![listener.to_owned()];
    }
    let both = |host: &String| match (covers(listener, host), covers(host, listener)) {
        (true, _) => Some(host.clone()),
        (_, true) => Some(listener.to_owned()),
        _ => None,
    };
    route.iter().filter_map(both).collect()
}
