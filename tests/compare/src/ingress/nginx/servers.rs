//! Merges Ingresses into servers and locations, by the rules of ingress-nginx's controller.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::ingress::case::{Backend, Ingress, PathType, Rule};

pub(super) struct Server<'a> {
    /// Empty for the server of all other hosts.
    pub(super) host: &'a str,
    pub(super) aliases: Vec<&'a str>,
    /// The name that redirects to this host.
    pub(super) redirect_from: Option<String>,
    pub(super) has_certificate: bool,
    /// The oldest Ingress that names a CA for clients.
    pub(super) client_auth: Option<&'a Ingress>,
    pub(super) locations: Vec<Location<'a>>,
}

impl Server<'_> {
    /// One such location turns every path of the server into a regular expression.
    pub(super) fn uses_regex(&self) -> bool {
        self.locations.iter().any(Location::needs_regex)
    }

    pub(super) fn is_valid(&self) -> bool {
        let distinct: BTreeSet<_> = self.locations.iter().map(|location| (&location.path, location.is_exact)).collect();
        let has_invalid_name = self.redirect_from.as_ref().is_some_and(|name| name.contains('*'));

        distinct.len() == self.locations.len() && !has_invalid_name
    }
}

#[derive(Clone, Default)]
pub(super) struct Location<'a> {
    pub(super) path: String,
    /// `ImplementationSpecific` is the same as `Prefix`.
    pub(super) is_exact: bool,
    /// The source of the annotations.
    pub(super) ingress: Ingress,
    /// Without one, the response is 404.
    pub(super) backend: Option<Backend>,
    pub(super) canary: Option<Canary<'a>>,
    /// Whether this is the root that a server has until a rule replaces it.
    is_placeholder: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Canary<'a> {
    pub(super) ingress: &'a Ingress,
    pub(super) backend: Backend,
}

impl Location<'_> {
    pub(super) fn rewrite_target(&self) -> Option<&str> {
        self.ingress.annotation("rewrite-target").filter(|target| *target != self.path)
    }

    fn needs_regex(&self) -> bool {
        self.rewrite_target().is_some() || self.ingress.is_enabled("use-regex")
    }

    fn is_for(&self, rule: &Rule) -> bool {
        self.path == rule.path && self.is_exact == (rule.path_type == PathType::Exact)
    }
}

/// Returns the servers in the order of the configuration file. The Ingresses are given oldest first.
pub(super) fn build(ingresses: &[Ingress]) -> Vec<Server<'_>> {
    let (canaries, primaries): (Vec<_>, Vec<_>) = ingresses.iter().partition(|ingress| ingress.is_enabled("canary"));
    let hosts: BTreeSet<&str> = primaries.iter().flat_map(|ingress| ingress.hosts()).chain([""]).collect();

    let mut servers: Vec<Server> = hosts.iter().map(|host| server(host, &primaries)).collect();
    for server in &mut servers {
        server.aliases.retain(|alias| !hosts.contains(alias));
        server.redirect_from.take_if(|name| hosts.contains(name.as_str()));
    }

    for canary in canaries {
        for rule in &canary.rules {
            attach_canary(&mut servers, canary, rule);
        }
    }

    for server in &mut servers {
        server.locations = split_prefixes(&server.locations);
    }

    servers
}

fn server<'a>(host: &'a str, primaries: &[&'a Ingress]) -> Server<'a> {
    let names_host = |ingress: &&Ingress| ingress.rules.iter().any(|rule| rule.host == host);
    let ingresses: Vec<&Ingress> = primaries.iter().copied().filter(names_host).collect();

    let mut locations = vec![if host.is_empty() { catch_all_root(primaries) } else { root(ingresses[0]) }];
    for ingress in &ingresses {
        for rule in ingress.rules.iter().filter(|rule| rule.host == host) {
            add_location(&mut locations, ingress, rule);
        }
    }
    locations.sort_by_key(|location| Reverse((location.path.len(), location.path.clone())));

    let redirects = locations.iter().any(|location| location.ingress.is_enabled("from-to-www-redirect"));
    let other_name = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
    let aliases = ingresses.iter().map(|ingress| ingress.list("server-alias")).find(|aliases| !aliases.is_empty());

    Server {
        host,
        aliases: aliases.unwrap_or_default(),
        redirect_from: redirects.then_some(other_name),
        has_certificate: ingresses.iter().any(|ingress| ingress.tls),
        client_auth: ingresses.iter().copied().find(|ingress| ingress.annotation("auth-tls-secret").is_some()),
        locations,
    }
}

/// A host's root has the annotations and the default backend of its oldest Ingress.
fn root(oldest: &Ingress) -> Location<'static> {
    Location {
        path: "/".to_owned(),
        ingress: oldest.clone(),
        backend: oldest.default_backend,
        is_placeholder: true,
        ..Location::default()
    }
}

/// The oldest Ingress without rules serves all other hosts, but without its redirects and rewrites.
fn catch_all_root(primaries: &[&Ingress]) -> Location<'static> {
    let oldest = primaries.iter().find(|ingress| ingress.rules.is_empty());
    let mut ingress = oldest.map(|&ingress| ingress.clone()).unwrap_or_default();

    let rewrites = ["rewrite-target", "use-regex", "app-root"];
    ingress.annotations.retain(|name, _| !name.ends_with("-redirect") && !rewrites.contains(&name.as_str()));
    ingress.annotations.insert("ssl-redirect".to_owned(), "false".to_owned());

    Location { is_placeholder: oldest.is_none(), ..root(&ingress) }
}

fn add_location(locations: &mut Vec<Location>, ingress: &Ingress, rule: &Rule) {
    let location = Location {
        path: rule.path.clone(),
        is_exact: rule.path_type == PathType::Exact,
        ingress: ingress.clone(),
        backend: Some(rule.backend),
        ..Location::default()
    };

    // Only the first location with this path is examined, even if a later one also has this type.
    match locations.iter_mut().find(|older| older.path == rule.path).filter(|older| older.is_for(rule)) {
        Some(older) if older.is_placeholder => *older = location,
        Some(_) => {}
        None => locations.push(location),
    }
}

/// A canary attaches to the backend of the location with its path, and so to every location with that backend.
fn attach_canary<'a>(servers: &mut [Server<'a>], ingress: &'a Ingress, rule: &Rule) {
    let mut on_host = servers.iter().filter(|server| server.host == rule.host).flat_map(|server| &server.locations);
    let Some(primary) = on_host.find(|location| location.is_for(rule)).and_then(|location| location.backend) else {
        return;
    };

    for location in servers.iter_mut().flat_map(|server| &mut server.locations) {
        if location.backend == Some(primary) {
            location.canary.get_or_insert(Canary { ingress, backend: rule.backend });
        }
    }
}

/// Makes prefixes match whole segments: `/a` becomes the prefix `/a/` and the exact path `/a`.
fn split_prefixes<'a>(locations: &[Location<'a>]) -> Vec<Location<'a>> {
    let mut split = Vec::new();

    for location in locations {
        if location.is_exact || location.path == "/" || location.needs_regex() {
            split.push(location.clone());
            continue;
        }

        let directory = format!("{}/", location.path.trim_end_matches('/'));
        split.push(Location { path: directory, ..location.clone() });

        if !locations.iter().any(|other| other.is_exact && other.path == location.path) {
            split.push(Location { is_exact: true, ..location.clone() });
        }
    }

    split
}
