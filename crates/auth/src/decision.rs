//! Authorization decisions, the [`Authorizer`] trait and the authorizer [`Chain`].
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>.

use crate::Attributes;
use crate::user::MASTERS;

/// An authorizer's decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Allow the request.
    Allow,
    /// Deny the request without consulting further authorizers.
    Deny,
    /// Defer to the next authorizer. If there is none, the request is denied.
    NoOpinion,
}

/// A decision and its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthzResult {
    /// The decision.
    pub decision: Decision,
    /// The reason, for logs and for the denied user. May be empty.
    pub reason: String,
}

/// Decides whether requests are allowed.
pub trait Authorizer {
    /// Evaluates a request.
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult;
}

/// Runs authorizers in order until one has an opinion.
#[derive(Clone, Copy)]
pub struct Chain<'a>(pub &'a [&'a dyn Authorizer]);

/// Allows `system:masters` to do everything.
#[derive(Clone, Copy, Debug)]
pub struct Masters;

/// Allows everyone, including anonymous users, to read the health and version endpoints.
#[derive(Clone, Copy, Debug)]
pub struct AlwaysAllowed;

/// Allows users who can read pods or nodes to read their metrics. This is not a role, because a role would conflict
/// with installing metrics-server, and existing roles must not change.
#[derive(Clone, Copy)]
pub struct MetricsAuthorizer<'a>(pub &'a dyn Authorizer);

/// Paths that everyone may read. A trailing `/` matches everything below the path.
const OPEN_PATHS: &[&str] =
    &["/healthz", "/healthz/", "/livez", "/livez/", "/readyz", "/readyz/", "/version", "/version/"];

impl AuthzResult {
    /// Allows the request.
    #[must_use]
    pub fn allow(reason: impl Into<String>) -> Self {
        Self { decision: Decision::Allow, reason: reason.into() }
    }

    /// Denies the request without consulting further authorizers.
    #[must_use]
    pub fn deny(reason: impl Into<String>) -> Self {
        Self { decision: Decision::Deny, reason: reason.into() }
    }

    /// Defers to the next authorizer.
    #[must_use]
    pub fn no_opinion(reason: impl Into<String>) -> Self {
        Self { decision: Decision::NoOpinion, reason: reason.into() }
    }

    /// Returns whether the request is allowed.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        self.decision == Decision::Allow
    }

    /// Returns the denial message that follows `<resource> is forbidden: `.
    #[must_use]
    pub fn message(&self, request: &Attributes<'_>) -> String {
        let what = request.forbidden();
        if self.reason.is_empty() { what } else { format!("{what}: {}", self.reason) }
    }
}

impl Authorizer for Chain<'_> {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let mut reasons = Vec::new();
        for authorizer in self.0 {
            let result = authorizer.authorize(request);
            if result.decision != Decision::NoOpinion {
                return result;
            }
            if !result.reason.is_empty() {
                reasons.push(result.reason);
            }
        }

        AuthzResult::no_opinion(reasons.join("\n"))
    }
}

impl std::fmt::Debug for Chain<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Chain of {}", self.0.len())
    }
}

impl Authorizer for Masters {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        if request.user.is_in(MASTERS) { AuthzResult::allow("") } else { AuthzResult::no_opinion("") }
    }
}

impl Authorizer for AlwaysAllowed {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let path = request.path;
        let is_open = OPEN_PATHS.iter().any(|open| path == *open || (open.ends_with('/') && path.starts_with(open)));
        let is_read = matches!(request.verb, "get" | "head");
        if !request.is_resource && is_read && is_open { AuthzResult::allow("") } else { AuthzResult::no_opinion("") }
    }
}

impl std::fmt::Debug for MetricsAuthorizer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MetricsAuthorizer")
    }
}

impl Authorizer for MetricsAuthorizer<'_> {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let is_read = matches!(request.verb, "get" | "list");
        let is_measured = matches!((request.resource, request.subresource), ("pods" | "nodes", ""));
        if request.group != "metrics.k8s.io" || !is_read || !is_measured {
            return AuthzResult::no_opinion("");
        }

        let result = self.0.authorize(&Attributes { group: "", version: "v1", ..*request });
        AuthzResult { reason: String::new(), ..result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RequestInfo, User};

    fn check(user: &User, path: &str, expect: bool) {
        let info = RequestInfo::parse("GET", path, &[]);
        let chain = Chain(&[&Masters, &AlwaysAllowed]);
        assert_eq!(chain.authorize(&info.attributes(user)).is_allowed(), expect, "{path}");
    }

    #[test]
    fn anonymous_reads_only_health_and_version() {
        let anonymous_user = User::anonymous();
        check(&anonymous_user, "/livez", true);
        check(&anonymous_user, "/readyz/etcd", true);
        check(&anonymous_user, "/version", true);
        check(&anonymous_user, "/versions", false);
        check(&anonymous_user, "/metrics", false);
        check(&anonymous_user, "/api", false);
        check(&User::new("root", &[MASTERS]), "/api/v1/secrets", true);
    }
}
