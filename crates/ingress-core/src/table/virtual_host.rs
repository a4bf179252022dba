//! Everything that is served under one host pattern, compiled from all objects that name it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::members::{HostIndex, Member, nginx_order};
use super::object::{Entry, Purpose};
use super::path_index::PathIndex;
use super::{nginx, traefik};
use crate::regex::budget::RegexCache;
use crate::source::{Dialect, Listener};

#[derive(Debug, Default)]
pub(super) struct VirtualHost {
    pub(super) pattern: Arc<str>,
    /// The order that selects a rule on ports 80 and 443.
    pub(super) dialect: Dialect,
    /// All rules, in the order of the specifications.
    pub(super) entries: PathIndex<Entry>,
    /// The entries that can deny a request, in the same order.
    pub(super) restricted: PathIndex<Entry>,
    /// The rules of Ingresses, as ingress-nginx orders them.
    pub(super) server: Option<nginx::Server>,
    /// The rules of Ingresses, as Traefik orders them.
    pub(super) routers: PathIndex<traefik::Router>,
    /// Whether ingress-nginx would deny any request.
    pub(super) has_nginx_protection: bool,
    /// Whether Traefik would deny any request.
    pub(super) has_traefik_protection: bool,
    /// See [`Entry::has_custom_order`].
    pub(super) has_custom_order: bool,
    /// The rules that make the whole host respond with 503.
    pub(super) blocks: Vec<Entry>,
    /// The rules that require client certificates for the whole host.
    pub(super) client_cas: Vec<Entry>,
    /// Whether any rule is attached to a listener that requires client certificates.
    pub(super) has_listener_cas: bool,
    /// The TLS passthrough rules.
    pub(super) streams: Vec<Entry>,
    listeners: Vec<Listener>,
}

impl VirtualHost {
    /// Returns `None` if nothing is served under the pattern.
    pub(super) fn compile(pattern: &str, index: &HostIndex, cache: &mut RegexCache) -> Option<Self> {
        let members = index.members(pattern);
        let listeners = distinct(index.parts(pattern).flat_map(|(_, part)| &part.listeners));
        if members.is_empty() && listeners.is_empty() {
            return None;
        }

        let mut host = Self { pattern: pattern.into(), listeners, ..Self::default() };
        let mut with_paths = Vec::new();
        for member in members {
            match member.route.purpose {
                Purpose::Passthrough => host.streams.extend(member.entries),
                Purpose::WholeHost if member.entries.iter().any(|entry| entry.rule.is_blocked()) => {
                    host.blocks.extend(member.entries)
                }
                Purpose::WholeHost => host.client_cas.extend(member.entries),
                _ => with_paths.push(member),
            }
        }

        host.dialect = common_dialect(&with_paths);
        order_client_cas(&mut host.client_cas, host.dialect);
        host.server = nginx::Server::compile(&with_paths, cache);
        let mut entries: Vec<Entry> = with_paths.into_iter().flat_map(|member| member.entries).collect();
        host.routers = PathIndex::new(traefik::routers(pattern, &entries), |router| &router.test);

        // The sort is stable, so the older object wins a tie.
        entries.sort_by(|left, right| right.matcher.rank.cmp(&left.matcher.rank));
        let restricted = entries.iter().filter(|entry| entry.is_restricted).cloned().collect();
        host.restricted = PathIndex::new(restricted, |entry| &entry.matcher.path);
        host.entries = PathIndex::new(entries, |entry| &entry.matcher.path);

        host.has_nginx_protection = host.restricted.iter().any(|entry| entry.routing().for_nginx);
        host.has_traefik_protection = host.restricted.iter().any(|entry| entry.routing().for_traefik);
        host.has_listener_cas = host.entries.iter().any(|entry| entry.rule.client_ca.is_some());
        host.has_custom_order = host.entries.iter().any(Entry::has_custom_order);
        Some(host)
    }

    pub(super) fn listeners(&self, port: u16) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(move |listener| listener.port == port)
    }
}

/// The Ingresses of a host usually repeat the same listeners, which handshakes and redirects search.
fn distinct<'a>(listeners: impl Iterator<Item = &'a Listener>) -> Vec<Listener> {
    let mut seen = BTreeSet::new();
    listeners.filter(|listener| seen.insert(*listener)).cloned().collect()
}

/// Returns the dialect that all routes share. Only Mesh's can order the routes of different classes and of Gateways.
fn common_dialect(members: &[Member<'_>]) -> Dialect {
    let routes = members.iter().map(|member| member.route);
    let deciding = routes.filter(|route| route.purpose != Purpose::Solver && route.scope.has_ingress_port());
    let dialects = deciding.map(|route| route.routing.unwrap_or_default().dialect);
    dialects.reduce(|left, right| if left == right { left } else { Dialect::Mesh }).unwrap_or_default()
}

/// The oldest requirement applies. One `kubectl apply` often creates several in the same second.
fn order_client_cas(entries: &mut [Entry], dialect: Dialect) {
    if dialect == Dialect::Nginx {
        entries.sort_by(|left, right| nginx_order(&left.scope.id).cmp(&nginx_order(&right.scope.id)));
    } else {
        entries.sort_by_key(|entry| (entry.scope.id.created.clone(), entry.certificate_leniency()));
    }
}
