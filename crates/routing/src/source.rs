//! What one object says of requests: its listeners and routes. Main type: [`Source`]. **On the wire** between voters and nodes and in
//! the data plane's file: JSON, whose fields are only added. What a node has to know so as not to serve something openly that is guarded
//! raises [`LEVEL`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::claims::{Claim, Claimant, Grant};

/// What this release understands. Data planes of the first release drop a source of a higher level, which hands its paths to other
/// rules, so a protection is better expressed with what level 1 has.
pub const LEVEL: u32 = 1;

/// All that one Ingress, Gateway or route contributes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Source {
    /// A data plane that does not know this [`LEVEL`] answers 503 for the object's rules.
    pub needs: u32,
    /// When the object was created (RFC 3339): of two that want the same, the older has it.
    pub created: String,
    /// Ports to listen at.
    pub listeners: Vec<Listener>,
    /// Where requests go.
    pub routes: Vec<Route>,
    /// The same for Gateways that have addresses of their own. Apart, so that who does not know them serves nothing of it at the
    /// nodes' addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dedicated: Vec<Dedicated>,
    /// The hosts that the object claims. [`crate::registry`] removes the denied ones and fills in the terms of the others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<(Claim, Grant)>,
    /// The memory that its regular expressions take in a data plane, in bytes. Only voters use it.
    #[serde(skip)]
    pub regex_bytes: usize,
}

impl Source {
    /// Reads the wire form. If a later release's rules cannot be read, their hosts and paths are kept so that they answer 503.
    ///
    /// # Errors
    /// If not even those can be read.
    pub fn decode(json: &[u8]) -> Result<Self, serde_json::Error> {
        if let Ok(source) = serde_json::from_slice(json) {
            return Ok(source);
        }
        fn each<'a>(value: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
            value.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
        }
        let outline = |part: &mut Value| {
            for rule in each(part, "routes").flat_map(|route| each(route, "rules")) {
                *rule = json!({ "matches": Vec::<Match>::deserialize(&rule["matches"]).unwrap_or_default() });
            }
        };
        let mut value: Value = serde_json::from_slice(json)?;
        outline(&mut value);
        each(&mut value, "dedicated").for_each(outline);
        Ok(Self { needs: u32::MAX, ..serde_json::from_value(value)? })
    }

    pub(crate) fn rules_mut(&mut self) -> impl Iterator<Item = &mut Rule> {
        let dedicated = self.dedicated.iter_mut().flat_map(|part| &mut part.routes);
        self.routes.iter_mut().chain(dedicated).flat_map(|route| &mut route.rules)
    }

    /// Claims the hosts of its routes and listeners.
    pub(crate) fn claim_hosts(&mut self) {
        let routes = self.routes.iter().chain(self.dedicated.iter().flat_map(|part| &part.routes));
        let routed = routes.flat_map(|route| route.hosts.iter().map(|host| (host, &route.claimant)));
        let all = routed.chain(self.listeners.iter().map(|listener| (&listener.host, &listener.claimant)));
        let claims = all.filter_map(|(host, claimant)| Some(Claim { host: host.clone(), claimant: claimant.clone()? }));
        self.claims = claims.collect::<BTreeSet<_>>().into_iter().map(|claim| (claim, Grant::default())).collect();
    }
}

/// What an object contributes to a Gateway that has addresses of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Dedicated {
    /// Which.
    pub gateway: Name,
    /// Where its listeners are reached.
    pub addresses: Vec<IpAddr>,
    /// Its ports.
    pub listeners: Vec<Listener>,
    /// Where its requests go.
    pub routes: Vec<Route>,
}

/// How a port is spoken to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Protocol {
    /// In the clear.
    #[default]
    Http,
    /// TLS that ends here.
    Https,
    /// TLS that ends at the backend.
    Passthrough,
}

/// A port to listen at, for the hosts of one pattern (see [`crate::host`]).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listener {
    /// Its number on every node.
    pub port: u16,
    /// How it is spoken to.
    pub protocol: Protocol,
    /// For these hosts; empty for all.
    pub host: String,
    /// Secrets with the certificates that are shown to who asks for them.
    pub certificates: Vec<Name>,
    /// On whose claim to the host it relies; `None` if it only opens the port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimant: Option<Claimant>,
}

/// A namespaced object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Name {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

impl Name {
    /// From its parts.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

/// Rules for the requests of some ports and hosts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Route {
    /// At these ports.
    pub ports: Vec<u16>,
    /// For hosts of these patterns.
    pub hosts: Vec<String>,
    /// Not for these: another listener of the same Gateway has them.
    pub except: Vec<String>,
    /// It is for TLS that ends at the backend: only hosts and backends count.
    pub passthrough: bool,
    /// Each of them.
    pub rules: Vec<Rule>,
    /// On whose claim to the hosts it relies; `None` for the cluster's own routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claimant: Option<Claimant>,
}

/// Requests of one kind, and what becomes of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rule {
    /// Any of these; all requests where there is none.
    pub matches: Vec<Match>,
    /// Only clients of these ranges; all where there is none.
    pub clients: Vec<IpNet>,
    /// Clients of these ranges are refused.
    pub refused_clients: Vec<IpNet>,
    /// Whether a request in the clear is sent to HTTPS.
    pub to_https: ToHttps,
    /// What is done with request and answer, in this order.
    pub filters: Vec<Filter>,
    /// Who answers, by weight.
    pub backends: Vec<Backend>,
    /// How long the whole answer may take, in milliseconds; no limit where absent.
    pub request_timeout: Option<u64>,
    /// How long one backend may take until its answer begins, in milliseconds.
    pub backend_timeout: Option<u64>,
    /// Largest body of a request, in bytes.
    pub body_limit: Option<u64>,
    /// When a backend is asked again although it got the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
}

impl Rule {
    /// Makes it answer 503 to whatever it matches. Dropping it instead would hand its paths to a wider rule.
    pub(crate) fn block(&mut self) {
        let matches = std::mem::take(&mut self.matches);
        *self = Self { matches, filters: vec![Filter::Answer(503)], ..Self::default() };
    }

    /// Whether it keeps some or all clients from its paths.
    pub(crate) fn is_restricted(&self) -> bool {
        let mut filters = self.filters.iter().chain(self.backends.iter().flat_map(|backend| &backend.filters));
        !self.clients.is_empty()
            || !self.refused_clients.is_empty()
            || filters.any(|filter| matches!(filter, Filter::Answer(_)))
    }
}

/// When a backend is asked again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Retry {
    /// After answers with these statuses, besides those that do not come.
    pub codes: Vec<u16>,
    /// So often at most, besides the first time.
    pub attempts: u64,
    /// Least time between two, in milliseconds.
    pub backoff: u64,
}

/// Whether a request in the clear is sent to HTTPS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ToHttps {
    /// Never.
    #[default]
    Never,
    /// Where there is a certificate for its host.
    WithCertificate,
    /// Always.
    Always,
}

/// A condition on a request: all parts have to hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Match {
    /// Its path.
    pub path: PathMatch,
    /// Its method; any where empty.
    pub method: String,
    /// Its headers, by lower-case name.
    pub headers: Vec<ValueMatch>,
    /// Its query's parameters.
    pub query: Vec<ValueMatch>,
    /// For an Ingress: the text by whose length ingress-nginx orders this path, whether it is a prefix or an expression.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// It takes precedence over all other paths of its host, except ACME challenges.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub whole_host: bool,
}

/// A condition on a path. Paths are as [`crate::path::canonical`] has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    /// Whatever nothing else wants.
    Any,
    /// It is this.
    Exact(String),
    /// It begins with these elements: `/a` covers `/a` and `/a/b`, not `/ab`.
    Prefix(String),
    /// It matches this expression from its start; without regard to case where `true`.
    Regex(String, bool),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix("/".into())
    }
}

/// A named value that has to be there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ValueMatch {
    /// Its name.
    pub name: String,
    /// What it is.
    pub value: String,
    /// `value` is an expression that it matches as a whole.
    pub regex: bool,
}

/// What is done with a request or its answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Filter {
    /// Changes the request's headers.
    RequestHeaders(HeaderChange),
    /// Changes the answer's headers.
    ResponseHeaders(HeaderChange),
    /// Sends the client elsewhere.
    Redirect(Redirect),
    /// Asks the backend for something else.
    Rewrite(Rewrite),
    /// Sends a copy to another backend, whose answer nobody hears.
    Mirror(Mirror),
    /// Answers with this status, and asks nobody.
    Answer(u16),
    /// Answers an authority that gives certificates: what the path's expression caught, and this thumbprint of our account there
    /// (RFC 8555, section 8.1).
    Challenge(String),
    /// Tells browsers which other origins may read the answer.
    Cors(Cors),
}

/// What pages of other origins may do. In each list `*` stands for all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cors {
    /// Which origins: `scheme://host[:port]`, where the host may begin with a wildcard.
    pub origins: Vec<String>,
    /// By which methods they may ask.
    pub methods: Vec<String>,
    /// Which headers they may send.
    pub headers: Vec<String>,
    /// Which headers of the answer they may read.
    pub exposed: Vec<String>,
    /// Whether they may send cookies.
    pub credentials: bool,
    /// How long a browser may remember this, in seconds.
    pub max_age: u64,
}

/// Changes headers: sets, adds, then removes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct HeaderChange {
    /// Replaced.
    pub set: Vec<(String, String)>,
    /// Added to what is there.
    pub add: Vec<(String, String)>,
    /// Taken away.
    pub remove: Vec<String>,
}

/// Where a client is sent; what is absent stays as it was asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Redirect {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// To this host.
    pub host: Option<String>,
    /// At this port.
    pub port: Option<u16>,
    /// For this path.
    pub path: Option<PathChange>,
    /// By this status.
    pub status: u16,
}

/// What a backend is asked for instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rewrite {
    /// This host.
    pub host: Option<String>,
    /// This path.
    pub path: Option<PathChange>,
}

/// How a path is changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathChange {
    /// It is this.
    Full(String),
    /// The prefix that matched is replaced.
    Prefix(String),
    /// It is this, where `$1` and so on are what the expression of the path caught.
    Captures(String),
}

/// A copy of requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Mirror {
    /// Who gets it.
    pub backend: Backend,
    /// Of so many requests in a million.
    pub per_million: u32,
}

/// A Service's port.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backend {
    /// The Service; an empty name stands for one that is not there or not allowed: it answers 500.
    pub service: Name,
    /// Which of its ports.
    pub port: Port,
    /// How often it is chosen, beside the others of the rule.
    pub weight: u32,
    /// How it is spoken to, where the Service does not say.
    pub speaks: Speaks,
    /// What is done for this one only.
    pub filters: Vec<Filter>,
}

/// A port of a Service, by number or name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Port {
    /// The Service's own number.
    Number(u16),
    /// Its name.
    Name(String),
}

impl Default for Port {
    fn default() -> Self {
        Self::Number(0)
    }
}

/// How a backend is spoken to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Speaks {
    /// HTTP/1.1.
    #[default]
    Http1,
    /// HTTP/2 in the clear, with prior knowledge: gRPC.
    H2c,
    /// HTTPS with whatever certificate.
    Https,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_form_is_read_for_ever() {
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
        let later: Source = serde_json::from_str(r#"{"needs":9,"later":1,"routes":[{}]}"#).expect("a later release's");
        assert!(later.needs > LEVEL);
    }
}
