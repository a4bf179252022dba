//! The listeners and routes that one object contributes.
//!
//! **Wire format**: voters send sources to nodes as JSON, and the data plane persists them. Fields are only ever added.
//! A new feature raises [`LEVEL_MAX`] if a node that ignored it would expose a protected path.

mod filter;
mod forward;
mod routing;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use api_json::{Value, json};
pub use filter::{Cors, Filter, HeaderChange, Mirror, PathChange, Redirect, Rewrite};
pub use forward::{Forward, ForwardBackend, Forwards, Transport};
use ipnet::IpNet;
pub use routing::{Declared, Dialect, EntryPoints, PathMatcher, Routing, RuleKind};
use serde::{Deserialize, Serialize};

use crate::claims::{Claim, Claimant, Grant};
use crate::options::{BackendTls, Canary, ClientCa, Options};
use crate::reach::Reach;
use crate::settings::ProxySettings;

/// The feature level of most sources. Prefer to express a protection with its features.
pub const LEVEL: u32 = 1;

/// The highest level that this version supports. It adds [`Rule::client_ca`], [`Rule::terminates_tls`] and
/// [`Backend::tls`].
pub const LEVEL_MAX: u32 = 2;

/// Everything that one Ingress, Gateway or route contributes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Source {
    /// The required [`LEVEL`]. A data plane that does not support it responds with 503 for the object's rules.
    pub needs: u32,
    /// The object's creation time (RFC 3339). The older object wins a conflict.
    pub created: String,
    /// The ports to listen on.
    pub listeners: Vec<Listener>,
    /// The routes.
    pub routes: Vec<Route>,
    /// Listeners and routes of Gateways with dedicated addresses. They are separate so that an older version does not
    /// serve them on the nodes' addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dedicated: Vec<Dedicated>,
    /// The hosts that the object claims. [`crate::registry`] removes the denied ones and fills in the terms of the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<(Claim, Grant)>,
    /// What an Ingress's annotations add to all of its rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub options: Option<Arc<Options>>,
    /// How an Ingress's paths are ordered among those of other Ingresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing: Option<Routing>,
    /// The paths of a canary Ingress, which has no routes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canaries: Vec<Canary>,
    /// The cluster-wide settings. One source has them, and nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<ProxySettings>,
    /// A Gateway's TCP and UDP listeners. The proxy ignores them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwards: Option<Forwards>,
    /// The memory that its regular expressions take in a data plane, in bytes. Only voters use it.
    #[serde(skip)]
    pub regex_bytes: usize,
}

impl Source {
    /// Decodes the wire form. If a newer version's rules cannot be parsed, their hosts and paths are kept so that they
    /// respond with 503.
    ///
    /// # Errors
    /// Fails if even those cannot be parsed.
    pub fn decode(json: &[u8]) -> Result<Self, serde_json::Error> {
        if let Ok(source) = serde_json::from_slice(json) {
            return Ok(source);
        }

        let mut value: Value = serde_json::from_slice(json)?;

        // Without `routing`, a host is ordered by the matches alone, so a rule of an unknown kind still blocks its paths.
        let mut has_known_routing = Routing::deserialize(&value["routing"]).is_ok();
        has_known_routing &= reduce_to_matches(&mut value);
        for part in items_mut(&mut value, "dedicated") {
            has_known_routing &= reduce_to_matches(part);
        }

        if let Some(fields) = value.as_object_mut() {
            fields.remove("options");
            if !has_known_routing {
                fields.remove("routing");
            }
        }
        Ok(Self { needs: u32::MAX, ..api_json::from_value(value)? })
    }

    pub(crate) fn rules_mut(&mut self) -> impl Iterator<Item = &mut Rule> {
        let dedicated = self.dedicated.iter_mut().flat_map(|part| &mut part.routes);
        self.routes.iter_mut().chain(dedicated).flat_map(|route| &mut route.rules)
    }

    /// Claims the hosts of its routes and listeners.
    pub(crate) fn claim_hosts(&mut self) {
        let routes = self.routes.iter().chain(self.dedicated.iter().flat_map(|part| &part.routes));
        let routed = routes.flat_map(|route| route.hosts.iter().map(|host| (host, &route.claimant)));
        let listening = self.listeners.iter().map(|listener| (&listener.host, &listener.claimant));

        let mut claims = BTreeSet::new();
        for (host, claimant) in routed.chain(listening) {
            if let Some(claimant) = claimant {
                claims.insert(Claim { host: host.clone(), claimant: claimant.clone() });
            }
        }
        self.claims = claims.into_iter().map(|claim| (claim, Grant::default())).collect();
    }
}

/// Strips each encoded rule down to what it matches. Returns whether this version knows the kinds of all rules.
fn reduce_to_matches(part: &mut Value) -> bool {
    let mut has_known_kinds = true;
    for rule in items_mut(part, "routes").flat_map(|route| items_mut(route, "rules")) {
        let declared = Option::<Declared>::deserialize(&rule["declared"]);
        has_known_kinds &= declared.is_ok();
        *rule = json!({
            "matches": Vec::<Match>::deserialize(&rule["matches"]).unwrap_or_default(),
            "path": rule["path"].as_str().unwrap_or_default(),
            "declared": declared.unwrap_or_default(),
        });
    }
    has_known_kinds
}

fn items_mut<'a>(value: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    value.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
}

/// An object's contribution to a Gateway with dedicated addresses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Dedicated {
    /// The Gateway.
    pub gateway: Name,
    /// The Gateway's addresses.
    pub addresses: Vec<IpAddr>,
    /// The Gateway's listeners.
    pub listeners: Vec<Listener>,
    /// The routes served on those addresses.
    pub routes: Vec<Route>,
    /// The paths of a canary Ingress whose class has those addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub canaries: Vec<Canary>,
}

/// A listener's protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Protocol {
    /// Plain HTTP.
    #[default]
    Http,
    /// HTTPS, terminated by the proxy.
    Https,
    /// TLS, terminated by the backend.
    Passthrough,
}

/// A port to listen on, for the hosts of one pattern (see [`crate::host`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    /// The port on every node.
    pub port: u16,
    /// The protocol.
    pub protocol: Protocol,
    /// The host pattern. Empty matches all hosts.
    pub host: String,
    /// The Secrets with the certificates for these hosts.
    pub certificates: Vec<Name>,
    /// The claimant of the host, or `None` if the listener only opens the port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimant: Option<Claimant>,
}

/// The name of a namespaced object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Name {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl Name {
    /// Creates a name.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

/// Rules for requests to a set of ports and hosts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Route {
    /// The ports.
    pub ports: Vec<u16>,
    /// The host patterns.
    pub hosts: Vec<String>,
    /// Excluded host patterns, which belong to other listeners of the same Gateway.
    pub except: Vec<String>,
    /// Whether this is a TLS passthrough route, which uses only hosts and backends.
    pub passthrough: bool,
    /// The rules.
    pub rules: Vec<Rule>,
    /// The host pattern that the hosts are aliases of. They get all of its rules in place of this route's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias_of: Option<String>,
    /// The claimant of the hosts, or `None` for the cluster's own routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimant: Option<Claimant>,
}

/// Request matches and how matching requests are handled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    /// The rule applies if any of these matches. Empty matches all requests.
    pub matches: Vec<Match>,
    /// The allowed client CIDRs. Empty allows all.
    pub clients: Vec<IpNet>,
    /// The denied client CIDRs.
    pub refused_clients: Vec<IpNet>,
    /// Whether plain HTTP requests are redirected to HTTPS.
    pub to_https: ToHttps,
    /// Filters for the request and response, applied in order.
    pub filters: Vec<Filter>,
    /// The weighted backends.
    pub backends: Vec<Backend>,
    /// Timeout for the whole request in milliseconds, or `None` for no limit.
    pub request_timeout: Option<u64>,
    /// Timeout for one backend's response headers in milliseconds. For an Ingress, it starts when the request has been
    /// sent, and also applies between the parts of the response body.
    pub backend_timeout: Option<u64>,
    /// Maximum request body size in bytes.
    pub body_limit: Option<u64>,
    /// The retry policy for requests that reached a backend.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// The path of an Ingress's rule, as written.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub path: String,
    /// How an Ingress declares the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declared: Option<Declared>,
    /// Whether the first filter responds with 503 only for the sake of data planes that ignore [`Source::options`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guarded: bool,
    /// What the listener of a Gateway requires of its clients' certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<Arc<ClientCa>>,
    /// For a passthrough route: whether the proxy terminates TLS, and passes on the decrypted stream.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub terminates_tls: bool,
    /// Set in a [`crate::Table`]: what the rule shares with the other rules of its object.
    #[serde(skip)]
    pub object: Arc<RuleObject>,
    /// Set in a [`crate::Table`]: the canary that takes some of the rule's requests.
    #[serde(skip)]
    pub canary: Option<Arc<Canary>>,
}

/// The object that a rule comes from.
#[derive(Debug, Default, PartialEq)]
pub struct RuleObject {
    /// The name of an Ingress, or the resource and name of a route, such as `httproutes/web`.
    pub name: Name,
    /// The options of an Ingress.
    pub options: Arc<Options>,
    /// Whether the object is an Ingress.
    pub is_ingress: bool,
    /// See [`Source::routing`].
    pub routing: Option<Routing>,
}

impl Rule {
    /// Makes the rule respond with 503 to everything that it matches. Dropping it would hand its paths to a wider rule.
    pub(crate) fn block(&mut self) {
        let Self { matches, path, declared, .. } = std::mem::take(self);
        *self = Self { matches, path, declared, filters: vec![Filter::Respond(503)], ..Self::default() };
    }

    /// Makes data planes that ignore [`Source::options`] respond with 503.
    pub(crate) fn guard(&mut self) {
        self.filters.insert(0, Filter::Respond(503));
        self.guarded = true;
    }

    /// Visits its backends, and those that its filters mirror to.
    pub(crate) fn visit_backends(&mut self, mut visit: impl FnMut(&mut Backend)) {
        self.backends.iter_mut().for_each(&mut visit);

        for filter in self.filters.iter_mut().chain(self.backends.iter_mut().flat_map(|backend| &mut backend.filters)) {
            if let Filter::Mirror(mirror) = filter {
                visit(&mut mirror.backend);
            }
        }
    }

    /// Returns whether the rule responds with an error to every client.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        matches!(self.filters[..], [Filter::Respond(_), ..])
    }

    /// Returns whether the rule denies some or all clients.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        let mut filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        !self.clients.is_empty()
            || self.object.options.is_restricted()
            || !self.refused_clients.is_empty()
            || filters.any(|filter| matches!(filter, Filter::Respond(_)))
    }
}

/// A retry policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Retry {
    /// Status codes to retry, in addition to requests that got no response.
    pub codes: Vec<u16>,
    /// Maximum number of retries after the first attempt.
    pub attempts: u64,
    /// Minimum delay between attempts, in milliseconds.
    pub backoff: u64,
}

/// When plain HTTP requests are redirected to HTTPS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ToHttps {
    /// Never redirect.
    #[default]
    Never,
    /// If there is a certificate for the host.
    WithCertificate,
    /// Always redirect.
    Always,
}

/// A request match. All its conditions must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Match {
    /// The path condition.
    pub path: PathMatch,
    /// The method. Empty matches any.
    pub method: String,
    /// Header conditions, with lower-case names.
    pub headers: Vec<ValueMatch>,
    /// Query parameter conditions.
    pub query: Vec<ValueMatch>,
    /// For an Ingress: the text by whose length ingress-nginx orders this path, whether it is a prefix or an expression.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// Whether it takes precedence over all other paths of its host, except ACME challenges.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole_host: bool,
}

/// A path condition, evaluated on [`crate::Target::decoded_path`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    /// Matches any path, with the lowest precedence.
    Any,
    /// Matches exactly this path.
    Exact(String),
    /// Matches whole leading segments: `/a` covers `/a` and `/a/b`, but not `/ab`.
    Prefix(String),
    /// Matches a regular expression anchored at the start. The flag makes it case-insensitive.
    Regex(String, bool),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix("/".into())
    }
}

/// A required header or query parameter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValueMatch {
    /// The name.
    pub name: String,
    /// The expected value.
    pub value: String,
    /// Whether `value` is a regular expression that must match the whole value.
    pub regex: bool,
}

/// A Service's port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backend {
    /// The Service. An empty name means that it is missing or not permitted, and the proxy responds with 500.
    pub service: Name,
    /// The Service port.
    pub port: Port,
    /// The weight relative to the rule's other backends.
    pub weight: u32,
    /// The protocol to use if the Service does not specify one.
    pub speaks: BackendProtocol,
    /// Filters that apply only to this backend.
    pub filters: Vec<Filter>,
    /// The host outside the cluster that serves the port, in place of the Service's endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<String>,
    /// The addresses that `external` may resolve to.
    #[serde(skip_serializing_if = "Reach::is_default")]
    pub reach: Reach,
    /// The TLS that a BackendTLSPolicy requires, whichever protocol the backend speaks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Arc<BackendTls>>,
}

/// A port of a Service, by number or name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Port {
    /// The Service port's number.
    Number(u16),
    /// The Service port's name.
    Name(String),
}

impl Default for Port {
    fn default() -> Self {
        Self::Number(0)
    }
}

/// The protocol used to reach a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BackendProtocol {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// Cleartext HTTP/2 with prior knowledge, as for gRPC.
    H2c,
    /// HTTPS without certificate verification.
    Https,
    /// HTTP/2 over TLS without certificate verification. Older data planes cannot decode it, and block the Ingress.
    H2,
}

impl BackendProtocol {
    /// Whether it is HTTP/2, with or without TLS.
    #[must_use]
    pub fn is_http2(self) -> bool {
        matches!(self, Self::H2c | Self::H2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_the_routing_of_an_ingress() {
        let sample = r#"{"routing":{"dialect":"traefik","forTraefik":true,"entryPoints":"https","priority":5,"pathMatcher":"regex"},"routes":[{"aliasOf":"a.test","rules":[{"path":"/a","declared":{"kind":"implementationSpecific","regex":true}}]}]}"#;
        let source = Source::decode(sample.as_bytes()).expect("the sample");
        let declared = Declared { regex: true, ..RuleKind::ImplementationSpecific.into() };
        assert_eq!((source.needs, source.routes[0].rules[0].declared), (0, Some(declared)));
        assert_eq!(
            source.routing.map(|routing| (routing.dialect, routing.priority)),
            Some((Dialect::Traefik, Some(5)))
        );

        for known in ["https", "implementationSpecific"] {
            let later = Source::decode(sample.replace(known, "later").as_bytes()).expect("an outline");
            assert_eq!((later.needs, later.routing), (u32::MAX, None));
        }
    }

    #[test]
    fn decodes_the_tls_and_forwards_of_gateways() {
        let tls = r#"{"serverName":"a.test","verifies":true,"cas":"","altNames":[{"uri":"spiffe://a"},{"hostname":"b.test"}],"clientCertificate":{"namespace":"d","name":"c"}}"#;
        let forwards = r#"{"service":{"namespace":"d","name":"g"},"ports":[{"protocol":"UDP","port":53,"backends":[{"service":{"namespace":"d","name":"dns"},"portName":"a","weight":1}]}]}"#;
        let rule = format!(r#"{{"terminatesTls":true,"clientCa":{{"pem":"x"}},"backends":[{{"tls":{tls}}}]}}"#);
        let sample = format!(r#"{{"needs":2,"forwards":{forwards},"routes":[{{"rules":[{rule}]}}]}}"#);

        let source = Source::decode(sample.as_bytes()).expect("the sample");
        let rule = &source.routes[0].rules[0];
        assert!(source.needs == LEVEL_MAX && rule.terminates_tls && rule.client_ca.is_some());
        assert_eq!(serde_json::to_string(&rule.backends[0].tls).expect("JSON"), tls);
        assert_eq!(serde_json::to_string(&source.forwards).expect("JSON"), forwards);
    }

    #[test]
    fn decodes_v1_sources() {
        let sample = r#"{"needs":1,"created":"2026-01-01T00:00:00Z","listeners":[{"port":443,"protocol":"https","host":"a.test","certificates":[{"namespace":"d","name":"tls"}]}],"routes":[{"ports":[80,443],"hosts":["a.test"],"except":[],"passthrough":false,"rules":[{"matches":[{"path":{"exact":"/a"},"method":"GET","headers":[{"name":"x","value":"1","regex":false}],"query":[]}],"clients":["10.0.0.0/8"],"refusedClients":[],"toHttps":"withCertificate","filters":[{"redirect":{"scheme":"https","host":null,"port":null,"path":{"prefix":"/b"},"status":302}}],"backends":[{"service":{"namespace":"d","name":"web"},"port":{"number":80},"weight":1,"speaks":"h2c","filters":[]}],"requestTimeout":null,"backendTimeout":500,"bodyLimit":null}]}]}"#;
        let read: Source = serde_json::from_str(sample).expect("the sample");
        assert_eq!(serde_json::to_string(&read).expect("JSON"), sample);
        let challenge = r#"{"challenge":"t"}"#;
        assert_eq!(serde_json::from_str::<Filter>(challenge).expect("the sample"), Filter::Challenge("t".into()));
        let retry = r#"{"codes":[503],"attempts":2,"backoff":25}"#;
        let expect = Retry { codes: vec![503], attempts: 2, backoff: 25 };
        assert_eq!(serde_json::from_str::<Retry>(retry).expect("the sample"), expect);
        let cors = r#"{"cors":{"origins":["*"],"methods":[],"headers":[],"exposed":[],"credentials":true,"maxAge":5}}"#;
        let read: Filter = serde_json::from_str(cors).expect("the sample");
        assert_eq!(serde_json::to_string(&read).expect("JSON"), cors);
        let own = r#"{"dedicated":[{"gateway":{"namespace":"d","name":"a"},"addresses":["192.0.2.1"],"listeners":[],"routes":[]}]}"#;
        let read: Source = serde_json::from_str(own).expect("the sample");
        assert!(serde_json::to_string(&read).expect("JSON").ends_with(&own[1..]));
        let later: Source =
            serde_json::from_str(r#"{"needs":9,"later":1,"routes":[{}]}"#).expect("a newer version's source");
        assert!(later.needs > LEVEL_MAX);
    }
}
