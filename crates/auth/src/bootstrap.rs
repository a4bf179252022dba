//! The default roles and bindings, and their reconciliation.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#default-roles-and-role-bindings>.

pub mod controllers;
pub mod render;
pub mod roles;
pub mod users;

pub use render::{Change, desired, missing};

/// The label on every default role and binding.
pub const LABEL: (&str, &str) = ("kubernetes.io/bootstrapping", "rbac-defaults");

/// Setting this annotation to `false` excludes an object from reconciliation.
pub const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// The definition of a default role.
#[derive(Clone, Copy, Debug)]
pub struct RoleSpec {
    /// Namespace of a Role; empty for a ClusterRole.
    pub namespace: &'static str,
    /// The role's name.
    pub name: &'static str,
    /// The aggregated role (`admin`, `edit` or `view`) that includes this one, or empty.
    pub aggregate_to: &'static str,
    /// For an aggregated role, the name (`admin`, `edit` or `view`) that its parts aggregate to. Empty otherwise.
    pub aggregates: &'static str,
    /// The permissions that it grants.
    pub rules: &'static [RuleSpec],
}

/// The definition of a policy rule. Lists are comma-separated, and the core group is the empty string.
#[derive(Clone, Copy, Debug)]
pub struct RuleSpec {
    /// Verbs.
    pub verbs: &'static str,
    /// API groups.
    pub groups: &'static str,
    /// Resources.
    pub resources: &'static str,
    /// Resource names. Empty means all.
    pub names: &'static str,
    /// Non-resource URLs, used instead of groups and resources. Empty for a resource rule.
    pub urls: &'static str,
}

/// The definition of a default binding.
#[derive(Clone, Copy, Debug)]
pub struct BindingSpec {
    /// Namespace of a RoleBinding; empty for a ClusterRoleBinding.
    pub namespace: &'static str,
    /// The binding's name.
    pub name: &'static str,
    /// The Role (if namespaced) or ClusterRole that it grants.
    pub role: &'static str,
    /// The kind (`User`, `Group`, or `ServiceAccount` in kube-system) and name of each subject.
    pub subjects: &'static [(&'static str, &'static str)],
}

/// The API group of CertificateSigningRequests.
const CERTIFICATES: &str = "certificates.k8s.io";

/// Returns a rule that grants verbs on resources, whatever their names.
const fn on(verbs: &'static str, groups: &'static str, resources: &'static str) -> RuleSpec {
    RuleSpec { verbs, groups, resources, names: "", urls: "" }
}

const fn named(verbs: &'static str, groups: &'static str, resources: &'static str, names: &'static str) -> RuleSpec {
    RuleSpec { verbs, groups, resources, names, urls: "" }
}

const fn urls(verbs: &'static str, urls: &'static str) -> RuleSpec {
    RuleSpec { verbs, groups: "", resources: "", names: "", urls }
}

const fn role(name: &'static str, rules: &'static [RuleSpec]) -> RoleSpec {
    RoleSpec { namespace: "", name, aggregate_to: "", aggregates: "", rules }
}

const READ: &str = "get,list,watch";
const WRITE: &str = "create,delete,deletecollection,patch,update";
const READ_WRITE: &str = "create,delete,deletecollection,get,list,patch,update,watch";

/// Permission to write Events in both API groups.
const EVENTS: RuleSpec = on("create,patch,update", ",events.k8s.io", "events");

#[cfg(test)]
mod tests;
