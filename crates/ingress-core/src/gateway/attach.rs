//! Attaches routes to their parent Gateways: determines which listeners accept them and for which hosts. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#parentreference>.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_json::{Value, json};
use imbl::OrdMap;

use super::evaluator::{GATEWAYS, TrackedLookup};
use super::listener::{Gateway, Listener, pattern};
use super::{CONTROLLER, Fault, GROUP, condition_unless, grpc, http, reference};
use crate::claims::Claimant;
use crate::host;
use crate::regex::budget;
use crate::source::{Dedicated, LEVEL, Name, Route, Rule, Source};
use crate::views::gateway_api::{self, ParentRef};

/// The route resources.
pub(super) const ROUTES: [&str; 3] = ["httproutes", "grpcroutes", "tlsroutes"];

/// The translated rules of a route.
#[derive(Default)]
pub(super) struct ParsedRules {
    pub(super) rules: Vec<Rule>,
    /// Whether it is a TLSRoute.
    pub(super) is_passthrough: bool,
    /// Why the route is not accepted.
    pub(super) rejection: Option<Fault>,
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
    route: gateway_api::Route<'_>,
    gateways: &OrdMap<Name, Arc<Gateway>>,
    lookup: &TrackedLookup<'_>,
) -> Option<Attached> {
    let created = route.metadata().creation_timestamp().to_owned();
    let mut source = Source { needs: LEVEL, created, ..Source::default() };
    let mut parents = Vec::new();
    let mut listener_indexes = BTreeMap::<Name, Vec<usize>>::new();
    // Parsing looks up the backends, so it waits until a parent turns out to be one of Mesh's Gateways.
    let mut parsed = None;

    for parent in route.parent_refs().into_iter().filter(|parent| is_gateway(*parent)) {
        let name = reference::name(parent.target(), route.metadata().namespace());
        lookup.track(GATEWAYS, &name);
        let Some(gateway) = gateways.get(&name) else { continue };

        let parsed = parsed.get_or_insert_with(|| read_rules(plural, route, lookup));
        source.regex_bytes = parsed.regex_bytes;

        let attachments = choose_listeners(gateway, parent, route, lookup);
        let rejection = attachments.as_ref().err().or(parsed.rejection.as_ref());
        let conditions = [
            condition_unless("Accepted", rejection, route.0),
            condition_unless("ResolvedRefs", parsed.unresolved.as_ref(), route.0),
        ];
        parents.push(json!({ "parentRef": parent.0, "controllerName": CONTROLLER, "conditions": conditions }));

        for attachment in attachments.unwrap_or_default() {
            listener_indexes.entry(name.clone()).or_default().push(attachment.listener_index);
            add_routes(&mut source, gateway, attachment, route.metadata().namespace(), parsed);
        }
    }

    // A route that has left Mesh's Gateways still needs its old status removed.
    let was_attached = || route.parent_statuses().iter().any(|status| status.controller_name() == CONTROLLER);
    if parents.is_empty() && !was_attached() {
        return None;
    }

    source.claim_hosts();
    let is_served = !(source.routes.is_empty() && source.dedicated.is_empty());
    Some(Attached { parents, source: is_served.then_some(source), listener_indexes })
}

fn is_gateway(parent: ParentRef<'_>) -> bool {
    ["", GROUP].contains(&parent.target().group()) && ["", "Gateway"].contains(&parent.target().kind())
}

/// Translates the rules of a route of the resource `plural`, within the memory limit for regular expressions.
fn read_rules(plural: &str, route: gateway_api::Route<'_>, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut parsed = match plural {
        "httproutes" => http::read(route, lookup),
        "grpcroutes" => grpc::read(route, lookup),
        _ => http::read_tls(route, lookup),
    };

    let usage = budget::limit(parsed.rules.iter_mut().collect());
    let invalid =
        usage.error.map(|why| Fault::new("UnsupportedValue", format!("{why}; the affected rules return 503")));
    ParsedRules { rejection: parsed.rejection.or(invalid), regex_bytes: usage.bytes, ..parsed }
}

/// A listener that accepts a route.
struct Attachment {
    listener_index: usize,
    /// The host patterns that the listener and the route have in common.
    hosts: Vec<String>,
}

/// Adds the rules of a route in `namespace` to the shared or dedicated addresses of its Gateway.
fn add_routes(source: &mut Source, gateway: &Gateway, attachment: Attachment, namespace: &str, parsed: &ParsedRules) {
    let listener = &gateway.listeners[attachment.listener_index];
    if !listener.is_served() {
        return;
    }

    // The Gateway claims the listener's host and shares it with routes. A route must claim a narrower host itself.
    let (shared, narrower): (Vec<_>, Vec<_>) = attachment.hosts.into_iter().partition(|host| *host == listener.host);
    let route_claimant = Claimant { namespace: namespace.to_owned(), gateway: Some(gateway.name()), listener: false };

    for (hosts, claimant) in [(shared, gateway.claimant()), (narrower, route_claimant)] {
        if hosts.is_empty() {
            continue;
        }

        let route = Route {
            ports: vec![listener.port],
            hosts,
            except: gateway.narrower_hosts(listener),
            passthrough: parsed.is_passthrough,
            rules: parsed.rules.clone(),
            claimant: Some(claimant),
            alias_of: None,
        };
        if gateway.is_dedicated() {
            source.dedicated.push(Dedicated { gateway: gateway.name(), routes: vec![route], ..Dedicated::default() });
        } else {
            source.routes.push(route);
        }
    }
}

/// Returns the listeners that accept a route, or the reason why none does.
fn choose_listeners(
    gateway: &Gateway,
    parent: ParentRef<'_>,
    route: gateway_api::Route<'_>,
    lookup: &TrackedLookup<'_>,
) -> Result<Vec<Attachment>, Fault> {
    let is_named = |listener: &Listener| {
        ["", listener.spec().name()].contains(&parent.section_name())
            && parent.port().is_none_or(|port| port == u64::from(listener.port))
    };
    let mut candidates: Vec<_> =
        gateway.listeners.iter().enumerate().filter(|(_, listener)| is_named(listener)).collect();
    if candidates.is_empty() {
        return Err(Fault::new("NoMatchingParent", ""));
    }

    let gateway_namespace = gateway.name().namespace;
    candidates.retain(|(_, listener)| {
        listener.is_accepted()
            && listener.kinds.contains(&route.kind())
            && listener.allows_namespace(route.metadata().namespace(), &gateway_namespace, lookup)
    });
    if candidates.is_empty() {
        return Err(Fault::new("NotAllowedByListeners", ""));
    }

    let route_hosts: Vec<String> = route.hostnames().iter().map(|host| pattern(host)).collect();
    let mut attachments = Vec::new();
    for (listener_index, listener) in candidates {
        let hosts = common_hosts(&listener.host, &route_hosts);
        if !hosts.is_empty() {
            attachments.push(Attachment { listener_index, hosts });
        }
    }
    if attachments.is_empty() {
        return Err(Fault::new("NoMatchingListenerHostname", ""));
    }

    Ok(attachments)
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
fn common_hosts(listener: &str, route: &[String]) -> Vec<String> {
    if route.is_empty() {
        return vec![listener.to_owned()];
    }

    let mut common = Vec::new();
    for host in route {
        if covers(listener, host) {
            common.push(host.clone());
        } else if covers(host, listener) {
            common.push(listener.to_owned());
        }
    }
    common
}
