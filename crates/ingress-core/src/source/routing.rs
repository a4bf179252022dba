//! What a data plane must know about an Ingress to order its paths among those of other Ingresses (ADR 126).
//!
//! Part of the wire format. Release 0.2.0 ignores all of it, and routes by [`super::Rule::matches`] alone.

use serde::{Deserialize, Serialize};

/// The controller whose routing rules a class follows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Dialect {
    /// ingress-nginx.
    Nginx,
    /// Traefik, as k3s configures it.
    Traefik,
    /// The Ingress specification, with the protections of both other controllers.
    #[default]
    #[serde(other)]
    Mesh,
}

/// The routing properties that all paths of an Ingress share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Routing {
    /// The rules that it follows.
    pub dialect: Dialect,
    /// Whether it has ingress-nginx's class or annotations.
    pub for_nginx: bool,
    /// Whether it has Traefik's class or annotations.
    pub for_traefik: bool,
    /// Whether it has a TLS section.
    pub has_tls: bool,
    /// Whether its annotations would make the path `/` a regular expression.
    pub regex_root: bool,
    /// Traefik's entry points.
    pub entry_points: EntryPoints,
    /// Traefik's `router.priority`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i64>,
    /// Traefik's `router.pathmatcher`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_matcher: Option<PathMatcher>,
}

/// The ports on which Traefik would serve an Ingress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EntryPoints {
    /// Ports 80 and 443.
    #[default]
    Both,
    /// Port 80 only.
    Http,
    /// Port 443 only. On port 80 its rules redirect, and yield to those that are served there.
    Https,
    /// Only TLS on port 80, which Mesh does not accept. Its rules only redirect.
    Neither,
}

impl EntryPoints {
    pub(crate) fn has_https(self) -> bool {
        matches!(self, Self::Both | Self::Https)
    }
}

/// How Traefik compares a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatcher {
    /// The whole path.
    Exact,
    /// Its leading characters.
    Prefix,
    /// A regular expression that may match anywhere in it.
    Regex,
}

impl PathMatcher {
    /// Returns its name in Traefik's rules.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Exact => "Path",
            Self::Prefix => "PathPrefix",
            Self::Regex => "PathRegexp",
        }
    }
}

/// How an Ingress declares one rule. [`super::Rule::path`] has the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Declared {
    /// The part of the Ingress that the rule comes from.
    pub kind: RuleKind,
    /// Whether it makes ingress-nginx read all paths of the host as regular expressions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub regex: bool,
    /// Whether the path is invalid as a regular expression, or has no memory to be compiled as one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncompiled: bool,
}

impl From<RuleKind> for Declared {
    fn from(kind: RuleKind) -> Self {
        Self { kind, regex: false, uncompiled: false }
    }
}

/// The part of an Ingress that a rule comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RuleKind {
    /// A path of type `Exact`.
    Exact,
    /// A path of type `Prefix`.
    Prefix,
    /// A path of type `ImplementationSpecific`.
    ImplementationSpecific,
    /// The default backend of an Ingress that has rules.
    DefaultBackend,
    /// The default backend of an Ingress that has no rules.
    CatchAll,
    /// The annotation `app-root`.
    AppRoot,
    /// The annotation `from-to-www-redirect`.
    WwwRedirect,
}

impl RuleKind {
    /// Whether the rule is an item of `http.paths`.
    pub(crate) fn is_path(self) -> bool {
        matches!(self, Self::Exact | Self::Prefix | Self::ImplementationSpecific)
    }
}
