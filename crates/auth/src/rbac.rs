//! Role-based access control. [`RbacIndex`] is updated as roles and bindings change.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/rbac/>.

pub mod aggregate;
pub mod escalation;
pub mod index;
pub mod rule;

pub use escalation::{EscalationError, check_binding, check_role};
pub use index::{Grant, RbacIndex};
pub use rule::Rule;

use crate::{Attributes, Authorizer, AuthzResult};

/// API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

impl Authorizer for RbacIndex {
    fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        let mut allowed = None;
        let mut missing = Vec::new();
        self.visit(request.user, request.namespace, &mut |grant| {
            match grant.rules {
                Some(rules) if rules.iter().any(|rule| rule.allows(request)) => allowed = Some(grant.to_string()),
                Some(_) => {}
                None => missing.push(grant.role_not_found()),
            }
            allowed.is_none()
        });

        match allowed {
            Some(grant) => AuthzResult::allow(format!("RBAC: allowed by {grant}")),
            None if missing.is_empty() => AuthzResult::no_opinion(""),
            None => AuthzResult::no_opinion(format!("RBAC: {}", join_distinct(missing))),
        }
    }
}

/// Joins messages, removing duplicates.
fn join_distinct(mut messages: Vec<String>) -> String {
    let mut seen = std::collections::HashSet::new();
    messages.retain(|message| seen.insert(message.clone()));
    match messages.as_slice() {
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    }
}

#[cfg(test)]
mod tests;
