//! Divides the nodes' ports 80 and 443 by host, between the built-in proxy and a Traefik whose Service has them.
//!
//! The proxy stays in front, so its own hosts keep their client addresses and do not depend on Traefik's pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use api::meta;
use api_json::Value;
use api_views::Ingress;
use regex::Regex;
use serde::{Deserialize, Serialize};

use super::termination::Termination;
use super::{handover, table_name, web_listeners};
use crate::host;
use crate::ingress::PORTS;
use crate::source::{
    Backend, BackendProtocol, Dedicated, Listener, Match, Name, PathMatch, Port, Protocol, Route, Rule, Source,
    ValueMatch,
};
use crate::views::traefik::IngressRoute;

/// The resources of Traefik's own routes, which Mesh does not serve.
pub const ROUTE_PLURALS: [&str; 3] = ["ingressroutes", "ingressroutetcps", "ingressrouteudps"];

/// The table that forwards to Traefik. No class can have this name.
const TABLE: &str = "/traefik";

/// The controller that receives the requests for a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Receiver {
    /// The built-in proxy.
    Mesh,
    /// Traefik.
    Traefik,
}

/// How the ports are divided. **Wire format**: part of [`crate::settings::ProxySettings`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SharedPorts {
    /// Traefik's Service.
    pub service: Name,
    /// The node addresses that the Service has. On the others, nothing is forwarded.
    pub addresses: BTreeSet<IpAddr>,
    /// The receiver of each host pattern. Traefik receives the hosts that match none.
    pub hosts: BTreeMap<String, Receiver>,
}

impl SharedPorts {
    /// Assigns the hosts of Mesh's sources and of Traefik's objects. Returns the hosts that both have.
    ///
    /// Traefik gets such a host if its object is in the namespace that owns the host, and Mesh protects none of the
    /// paths. `traefik_hosts` has the namespaces of Traefik's objects for each host.
    pub fn divide<'a>(
        &mut self,
        sources: impl IntoIterator<Item = &'a Source>,
        traefik_hosts: &BTreeMap<String, BTreeSet<String>>,
    ) -> BTreeMap<String, Receiver> {
        self.hosts = traefik_hosts.keys().map(|host| (host.clone(), Receiver::Traefik)).collect();
        let mut contested = BTreeMap::new();

        let routes = sources.into_iter().flat_map(|source| &source.routes);
        for route in routes.filter(|route| route.ports.iter().any(|port| PORTS.contains(port))) {
            let is_protected = route.rules.iter().any(Rule::is_restricted);

            for host in &route.hosts {
                let receiver = self.hosts.entry(host.clone()).or_insert(Receiver::Mesh);
                let Some(namespaces) = traefik_hosts.get(host) else { continue };

                let is_from_owner = route.claimant.as_ref().is_some_and(|owner| namespaces.contains(&owner.namespace));
                if is_protected || !is_from_owner {
                    *receiver = Receiver::Mesh;
                }
                contested.insert(host.clone(), *receiver);
            }
        }

        contested
    }

    /// Iterates over the host patterns of one receiver.
    pub fn hosts_of(&self, receiver: Receiver) -> impl Iterator<Item = &str> {
        self.hosts.iter().filter(move |(_, other)| **other == receiver).map(|(host, _)| host.as_str())
    }

    /// Returns whether a request for `host` that arrived at `local` belongs to Traefik.
    #[must_use]
    pub fn forwards(&self, local: SocketAddr, host: &str) -> bool {
        if !PORTS.contains(&local.port()) || !self.addresses.contains(&local.ip()) {
            return false;
        }

        let by_wildcard = || host::patterns(host).find_map(|pattern| self.hosts.get(&pattern));
        self.hosts.get(host).or_else(by_wildcard) != Some(&Receiver::Mesh)
    }

    /// Returns the source with the table that forwards everything to Traefik. The proxy consults that table only if
    /// [`Self::forwards`] says so. On a node of release 0.2.0, the Service keeps the ports and the table is unused.
    #[must_use]
    pub fn source(&self, termination: &Termination) -> Source {
        let [http, https] = PORTS;
        let except = termination.hosts.keys().cloned().collect();
        let routes = vec![
            self.route(http, BackendProtocol::Http1),
            Route { passthrough: true, except, ..self.route(https, BackendProtocol::Https) },
            // For connections that the proxy terminates.
            self.grpc_route(https),
            self.route(https, BackendProtocol::Https),
        ];

        let mut listeners = web_listeners();
        listeners.extend(termination.hosts.iter().map(|(host, secret)| Listener {
            port: https,
            protocol: Protocol::Https,
            host: host.clone(),
            certificates: vec![secret.clone()],
            ..Listener::default()
        }));

        let part = Dedicated {
            gateway: table_name(TABLE),
            addresses: self.addresses.iter().copied().collect(),
            listeners,
            routes,
            ..Dedicated::default()
        };
        Source { listeners: web_listeners(), dedicated: vec![part], ..Source::default() }
    }

    /// gRPC needs HTTP/2, whereas WebSocket needs HTTP/1.1.
    fn grpc_route(&self, port: u16) -> Route {
        let with_type = |value: &str| Match {
            headers: vec![ValueMatch { name: "content-type".to_owned(), value: value.to_owned(), regex: false }],
            ..Match::default()
        };

        let mut route = self.route(port, BackendProtocol::H2);
        route.rules[0].matches = ["application/grpc", "application/grpc+proto"].map(with_type).into();
        route
    }

    fn route(&self, port: u16, speaks: BackendProtocol) -> Route {
        let service = self.service.clone();
        let backend = Backend { service, port: Port::Number(port), weight: 1, speaks, ..Backend::default() };
        let matches = vec![Match { path: PathMatch::Any, ..Match::default() }];
        let rule = Rule { matches, backends: vec![backend], ..Rule::default() };

        Route { ports: vec![port], hosts: vec![String::new()], rules: vec![rule], ..Route::default() }
    }
}

/// Returns the host patterns of an Ingress or of one of Traefik's routes. A rule that names none matches any host.
#[must_use]
pub fn object_hosts(object: &Value) -> BTreeSet<String> {
    static HOST_MATCHER: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?:Host|HostSNI|HostHeader)\(([^)]*)\)").expect("the expression is valid"));

    if meta::kind(object) == "Ingress" {
        return handover::hosts(Ingress::of(object)).map(str::to_owned).collect();
    }

    let mut hosts = BTreeSet::new();
    for rule in IngressRoute(object).rules() {
        let Some(expression) = rule.expression() else { continue };
        if !HOST_MATCHER.is_match(expression) {
            hosts.insert(String::new());
        }

        for matcher in HOST_MATCHER.captures_iter(expression) {
            let names = matcher[1].split(',').map(|name| name.trim().trim_matches(['`', '"']));

            // `HostSNI(*)` is the usual rule for a TCP port of its own.
            hosts.extend(names.filter(|name| *name != "*").map(str::to_ascii_lowercase));
        }
    }

    hosts
}
