//! Attaches routes to their parent Gateways and ListenerSets: determines which listeners accept them and for which hosts. See
//! <https://gateway-api.sigs.k8s.io/reference/spec/#parentreference>.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_json::{Value, json};
use imbl::OrdMap;

use super::backend_tls::Policies;
use super::evaluator::{GATEWAYS, Key, LISTENER_SETS, TrackedLookup};
use super::listener::{Listener, Mode, pattern};
use super::merged::Gateway;
use super::{CONTROLLER, Fault, GROUP, condition_unless, grpc, http, parent_of, reference};
use crate::claims::Claimant;
use crate::host;
use crate::regex::budget;
use crate::source::{Dedicated, ForwardBackend, LEVEL, LEVEL_MAX, Name, Route, Rule, Source, Transport};
use crate::views::gateway_api::{self, ParentRef};

/// The route resources.
pub(super) const ROUTES: [&str; 5] = ["httproutes", "grpcroutes", "tlsroutes", "tcproutes", "udproutes"];

/// The maximum size of the CA certificates in one route's source, which repeats them for each rule and backend.
const CA_BYTES_MAX: usize = 1 << 20;

/// The translated rules of a route.
#[derive(Default)]
pub(super) struct ParsedRules {
    pub(super) rules: Vec<Rule>,
    /// The backends of a TCPRoute or UDPRoute, which has no rules.
    pub(super) forwarded: Vec<ForwardBackend>,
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
#[derive(Debug, Default)]
pub(super) struct Attached {
    /// Its status for each parent.
    pub(super) parents: Vec<Value>,
    /// Overrides the acceptance by each parent.
    pub(super) rejection: Option<Fault>,
    /// Its creation time, and the part of it that the proxy serves.
    pub(super) source: Source,
    /// The backends of a TCPRoute or UDPRoute.
    pub(super) forwarded: Vec<ForwardBackend>,
    /// The indexes of the listeners that accept it, by Gateway.
    pub(super) listener_indexes: BTreeMap<Name, Vec<usize>>,
    /// For each Service to which a BackendTLSPolicy could apply, the Gateways that connect to it.
    pub(super) services: BTreeMap<Name, BTreeSet<Name>>,
    /// The size of the CA certificates in `source`.
    ca_bytes: usize,
}

/// The evaluated objects that routes depend on.
pub(super) struct Context<'a> {
    pub(super) gateways: &'a OrdMap<Name, Arc<Gateway>>,
    pub(super) policies: &'a Policies,
    pub(super) lookup: &'a TrackedLookup<'a>,
}

/// Attaches a route to the mesh Gateways that it refers to. Returns `None` if it is unrelated to them.
pub(super) fn attach(plural: &str, route: gateway_api::Route<'_>, cx: &Context<'_>) -> Option<Attached> {
    let namespace = route.metadata().namespace();
    let created = route.metadata().creation_timestamp().to_owned();
    let mut attached =
        Attached { source: Source { needs: LEVEL, created, ..Source::default() }, ..Attached::default() };
    // Parsing looks up the backends, so it waits until a parent turns out to be one of Mesh's Gateways.
    let mut parsed = None;

    for parent in route.parent_refs() {
        let Some(owner) = parent_key(parent, namespace) else { continue };
        let Some(gateway) = cx.gateway_of(&owner) else { continue };

        let parsed = parsed.get_or_insert_with(|| read_rules(plural, route, cx.lookup));
        let attachments = choose_listeners(gateway, &owner, parent, route, cx.lookup);
        let rejection = attachments.as_ref().err().or(parsed.rejection.as_ref());
        let conditions = [
            condition_unless("Accepted", rejection, route.0),
            condition_unless("ResolvedRefs", parsed.unresolved.as_ref(), route.0),
        ];
        attached.parents.push(json!({ "parentRef": parent.0, "controllerName": CONTROLLER, "conditions": conditions }));

        for attachment in attachments.unwrap_or_default() {
            attached.listener_indexes.entry(gateway.name()).or_default().push(attachment.listener_index);
            attached.add_routes(gateway, attachment, namespace, parsed, cx);
        }
    }

    // A route that has left Mesh's Gateways still needs its old status removed.
    let was_attached = || route.parent_statuses().iter().any(|status| status.controller_name() == CONTROLLER);
    if attached.parents.is_empty() && !was_attached() {
        return None;
    }

    let parsed = parsed.unwrap_or_default();
    attached.forwarded = parsed.forwarded;
    attached.source.regex_bytes = parsed.regex_bytes;
    attached.source.claim_hosts();
    Some(attached)
}

/// Returns the Gateway or ListenerSet that a route names.
fn parent_key(parent: ParentRef<'_>, namespace: &str) -> Option<Key> {
    let target = parent.target();
    let plural = match (target.group(), target.kind()) {
        ("" | GROUP, "" | "Gateway") => GATEWAYS,
        ("" | GROUP, "ListenerSet") => LISTENER_SETS,
        _ => return None,
    };
    Some(Key { plural, name: reference::name(target, namespace) })
}

impl Context<'_> {
    fn gateway_of(&self, parent: &Key) -> Option<&Gateway> {
        let name = match parent.plural {
            GATEWAYS => parent.name.clone(),
            _ => parent_of(&*self.lookup.get(LISTENER_SETS, &parent.name)?)?,
        };

        self.lookup.track(GATEWAYS, &name);
        Some(self.gateways.get(&name)?)
    }
}

/// Translates the rules of a route of the resource `plural`, within the memory limit for regular expressions.
fn read_rules(plural: &str, route: gateway_api::Route<'_>, lookup: &TrackedLookup<'_>) -> ParsedRules {
    let mut parsed = match plural {
        "httproutes" => http::read(route, lookup),
        "grpcroutes" => grpc::read(route, lookup),
        "tcproutes" => http::read_forwarded(route, Transport::Tcp, lookup),
        "udproutes" => http::read_forwarded(route, Transport::Udp, lookup),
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

impl Attached {
    /// Adds the rules of a route in `namespace` to the shared or dedicated addresses of its Gateway.
    fn add_routes(
        &mut self,
        gateway: &Gateway,
        attachment: Attachment,
        namespace: &str,
        parsed: &ParsedRules,
        cx: &Context<'_>,
    ) {
        let listener = &gateway.listeners[attachment.listener_index];
        if !listener.is_served() || listener.mode.is_forwarded() {
            return;
        }

        // A listener claims its host and shares it with routes. A route must claim a narrower host itself, except below
        // a ListenerSet's wildcard, which the ledger reserves for the ListenerSet's namespace.
        let shares_narrower = !listener.is_of_gateway() && !listener.host.is_empty();
        let (shared, narrower): (Vec<_>, Vec<_>) =
            attachment.hosts.into_iter().partition(|host| shares_narrower || *host == listener.host);
        let own = Claimant { namespace: namespace.to_owned(), gateway: Some(gateway.name()), listener: false };

        for (hosts, claimant) in [(shared, gateway.claimant(listener)), (narrower, own)] {
            if hosts.is_empty() {
                continue;
            }

            let route = Route {
                ports: vec![listener.port],
                hosts,
                except: gateway.narrower_hosts(listener),
                passthrough: parsed.is_passthrough,
                rules: parsed.rules.iter().map(|rule| self.with_tls(rule.clone(), gateway, listener, cx)).collect(),
                claimant: Some(claimant),
                alias_of: None,
            };
            if gateway.is_dedicated {
                let part = Dedicated { gateway: gateway.name(), routes: vec![route], ..Dedicated::default() };
                self.source.dedicated.push(part);
            } else {
                self.source.routes.push(route);
            }
        }
    }

    /// Adds to a rule what its listener requires of clients, and what policies require of its backends.
    fn with_tls(&mut self, mut rule: Rule, gateway: &Gateway, listener: &Listener, cx: &Context<'_>) -> Rule {
        if listener.mode == Mode::Passthrough {
            return rule;
        }

        rule.terminates_tls = listener.mode == Mode::Terminate;
        rule.client_ca.clone_from(&listener.client_ca);
        self.ca_bytes += rule.client_ca.as_ref().map_or(0, |ca| ca.pem.len());

        rule.visit_backends(|backend| {
            if self.ca_bytes <= CA_BYTES_MAX && !backend.service.name.is_empty() {
                self.services.entry(backend.service.clone()).or_default().insert(gateway.name());
                cx.policies.apply(backend, gateway, cx.lookup);
                self.ca_bytes += backend.tls.as_ref().map_or(0, |tls| tls.cas.len());
            }
        });

        if self.ca_bytes > CA_BYTES_MAX {
            let message = "its rules and backends need more than 1 MiB of CA certificates; the further ones return 503";
            self.rejection = Some(Fault::new("UnsupportedValue", message));
            rule.block();
        }

        // A data plane that ignored these would admit any client, or send clear text to the backend.
        if rule.terminates_tls || rule.client_ca.is_some() || rule.backends().any(|backend| backend.tls.is_some()) {
            self.source.needs = LEVEL_MAX;
        }
        rule
    }
}

/// Returns the listeners of a Gateway or ListenerSet that accept a route, or the reason why none does.
fn choose_listeners(
    gateway: &Gateway,
    owner: &Key,
    parent: ParentRef<'_>,
    route: gateway_api::Route<'_>,
    lookup: &TrackedLookup<'_>,
) -> Result<Vec<Attachment>, Fault> {
    let is_named = |listener: &Listener| {
        listener.owner == *owner
            && ["", listener.spec().name()].contains(&parent.section_name())
            && parent.port().is_none_or(|port| port == u64::from(listener.port))
    };
    let mut candidates: Vec<_> =
        gateway.listeners.iter().enumerate().filter(|(_, listener)| is_named(listener)).collect();
    if candidates.is_empty() {
        return Err(Fault::new("NoMatchingParent", ""));
    }

    candidates.retain(|(_, listener)| {
        listener.is_accepted()
            && listener.kinds.contains(&route.kind())
            && listener.allows_namespace(route.metadata().namespace(), lookup)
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
