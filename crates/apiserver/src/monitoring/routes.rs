//! The routes below `/mesh`, and the permissions that each requires. A path that is not in [`ROUTES`] is not served.

use monitoring_state_metrics::KINDS;

use super::permissions::{AUDIT, EVENTS, LOGS, NODE_METRICS, NODES, POD_METRICS, PODS, Permission};

/// The handler of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Logs,
    Events,
    Audit,
    StateMetrics,
    Applications,
    Network,
    Problems,
    Servers,
    Timeline,
    LokiTail,
    Loki,
    Prometheus,
}

/// Paths and their endpoints. A path that ends with a slash is a prefix. The first match counts.
const ROUTES: &[(&str, Endpoint)] = &[
    ("/mesh/v1/logs", Endpoint::Logs),
    ("/mesh/v1/events", Endpoint::Events),
    ("/mesh/v1/audit", Endpoint::Audit),
    ("/mesh/v1/state-metrics", Endpoint::StateMetrics),
    ("/mesh/v1/applications", Endpoint::Applications),
    ("/mesh/v1/network", Endpoint::Network),
    ("/mesh/v1/problems", Endpoint::Problems),
    ("/mesh/v1/servers", Endpoint::Servers),
    ("/mesh/v1/timeline", Endpoint::Timeline),
    ("/mesh/loki/api/v1/tail", Endpoint::LokiTail),
    ("/mesh/loki/api/v1/", Endpoint::Loki),
    ("/mesh/prometheus/api/v1/", Endpoint::Prometheus),
];

impl Endpoint {
    /// A caller needs at least one of these, cluster-wide or in some namespace.
    pub(crate) fn permissions(self) -> Vec<Permission> {
        match self {
            Self::Logs | Self::LokiTail => vec![LOGS],
            Self::Events => vec![EVENTS],
            Self::Applications => vec![PODS],
            Self::Audit => vec![AUDIT],
            Self::StateMetrics => KINDS.iter().map(|one| ["list", one.kind.group(), one.kind.plural(), ""]).collect(),
            Self::Network | Self::Problems | Self::Timeline => vec![NODES],
            // A pod's status has its node's address too.
            Self::Servers => vec![PODS, NODES],
            Self::Loki => vec![LOGS, EVENTS],
            Self::Prometheus => vec![POD_METRICS, NODE_METRICS],
        }
    }
}

/// The paths of all monitoring routes. A path that ends with a slash stands for everything below it.
pub fn paths() -> impl Iterator<Item = &'static str> {
    ROUTES.iter().map(|(path, _)| *path)
}

/// The endpoint for a path, and the segments below its prefix.
pub(crate) fn find(segments: &[String]) -> Option<(Endpoint, &[String])> {
    ROUTES.iter().find_map(|(path, endpoint)| {
        let expected: Vec<&str> = path.trim_matches('/').split('/').collect();
        let (start, rest) = segments.split_at_checked(expected.len())?;
        (start == expected.as_slice() && (rest.is_empty() || path.ends_with('/'))).then_some((*endpoint, rest))
    })
}
