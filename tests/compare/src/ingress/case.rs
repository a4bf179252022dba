//! Ingresses and requests. The comparison avoids Mesh's own types, so that it cannot share their mistakes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// One request, and the Ingresses that can affect it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Case {
    pub(crate) class: Class,
    /// Oldest first.
    pub(crate) ingresses: Arc<Vec<Ingress>>,
    pub(crate) request: Request,
}

impl Case {
    /// Returns the request that the reference gets instead, if any.
    ///
    /// Traefik rejects a fragment, which Mesh cannot do because hyper removes it. Mesh must then behave as Traefik does
    /// without the fragment.
    pub(crate) fn substitute_request(&self) -> Option<Request> {
        let (target, _) = self.request.target.split_once('#')?;
        let is_substituted = self.class == Class::Traefik && !target.is_empty();

        is_substituted.then(|| Request { target: target.to_owned(), ..self.request.clone() })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Class {
    Nginx,
    Traefik,
}

impl Class {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Traefik => "traefik",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Ingress {
    /// The names have no prefix.
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) middlewares: Vec<String>,
    /// Whether the hosts of the rules have a certificate.
    pub(crate) tls: bool,
    pub(crate) default_backend: Option<Backend>,
    pub(crate) rules: Vec<Rule>,
}

impl Ingress {
    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.annotations.get(name).map(String::as_str)
    }

    pub(crate) fn is_enabled(&self, name: &str) -> bool {
        self.annotation(name) == Some("true")
    }

    /// Returns the items of an annotation that is separated by commas.
    pub(crate) fn list(&self, name: &str) -> Vec<&str> {
        self.annotation(name).into_iter().flat_map(|value| value.split(',')).map(str::trim).collect()
    }

    pub(crate) fn hosts(&self) -> BTreeSet<&str> {
        self.rules.iter().map(|rule| rule.host.as_str()).filter(|host| !host.is_empty()).collect()
    }
}

impl fmt::Display for Ingress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for rule in &self.rules {
            write!(out, "[{}{} {:?} -> {}] ", rule.host, rule.path, rule.path_type, rule.backend)?;
        }
        if let Some(backend) = self.default_backend {
            write!(out, "[default -> {backend}] ")?;
        }

        for (name, value) in &self.annotations {
            write!(out, "{name}={value} ")?;
        }
        if !self.middlewares.is_empty() {
            write!(out, "middlewares={} ", self.middlewares.join(","))?;
        }

        out.write_str(if self.tls { "tls" } else { "" })
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Rule {
    /// Empty for every host.
    pub(crate) host: String,
    pub(crate) path: String,
    pub(crate) path_type: PathType,
    #[serde(default)]
    pub(crate) backend: Backend,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum PathType {
    Exact,
    Prefix,
    ImplementationSpecific,
}

/// A port of a Service. No two rules have the same one, so the backend of a request shows which rule matched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Backend {
    pub(crate) service: u8,
    pub(crate) port: u16,
}

impl fmt::Display for Backend {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "s{}-{}", self.service, self.port)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Request {
    pub(crate) client: Ipv4Addr,
    pub(crate) protocol: Protocol,
    /// The TLS server name, if the protocol has TLS.
    pub(crate) server_name: String,
    pub(crate) certificate: Option<ClientCertificate>,
    pub(crate) method: String,
    pub(crate) host: Option<String>,
    pub(crate) target: String,
    /// Each is `name: value`.
    pub(crate) headers: Vec<String>,
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = self.host.as_deref().unwrap_or("(none)");
        write!(out, "{} {} {:?} host={host} client={}", self.method, self.target, self.protocol, self.client)?;

        if self.protocol.has_tls() && self.server_name != host {
            write!(out, " sni={}", self.server_name)?;
        }
        if let Some(certificate) = self.certificate.filter(|_| self.protocol.has_tls()) {
            write!(out, " certificate={certificate:?}")?;
        }
        self.headers.iter().try_for_each(|header| write!(out, " [{header}]"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum ClientCertificate {
    Trusted,
    Untrusted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Protocol {
    /// HTTP/1.0.
    Http10,
    /// HTTP/1.1.
    Http,
    /// HTTP/1.1 over TLS.
    Https,
    /// HTTP/2 over TLS.
    Http2,
}

impl Protocol {
    pub(crate) fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Http2)
    }
}
