//! The restricted identities, and the RBAC objects that give them their permissions.

use serde_json::{Value, json};

/// The identities that need no role from a scenario, except for the holders of a subresource.
pub(super) const COMMON: [&str; 9] =
    ["view", "edit", "admin", "token", "anonymous", "node", "privileged-node", "holder", "updater"];

/// The prefix of a holder of one subresource, as in `holder/status`.
pub(super) const HOLDER_OF: &str = "holder/";

const ALL_VERBS: [&str; 7] = ["get", "list", "create", "update", "patch", "delete", "deletecollection"];

/// How a client authenticates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity<'a> {
    Anonymous,
    /// The token of a pod in another namespace, whose ServiceAccount has no roles.
    Token,
    /// The kubelet of the node that is named after the case.
    Node,
    /// A kubelet to which RBAC allows everything, so that only NodeRestriction limits it.
    PrivilegedNode,
    /// A user with the roles that [`grants`] returns for this name.
    User(&'a str),
}

impl<'a> Identity<'a> {
    pub(super) fn parse(name: &'a str) -> Self {
        match name {
            "anonymous" => Self::Anonymous,
            "token" => Self::Token,
            "node" => Self::Node,
            "privileged-node" => Self::PrivilegedNode,
            _ => Self::User(name),
        }
    }

    /// Returns the headers with which an administrator impersonates the identity. Every such identity is also in a
    /// group that is named after the case, to which a scenario's objects can bind roles.
    pub(super) fn impersonation(self, namespace: &str, case: &str) -> Vec<String> {
        let node = format!("system:node:{case}");
        let (user, groups) = match self {
            Self::Anonymous | Self::Token => return Vec::new(),
            Self::Node => (node, vec![case, "system:nodes"]),
            Self::PrivilegedNode => (node, vec![case, "system:nodes", "privileged"]),
            Self::User(name) => (user_name(namespace, name), vec![case]),
        };

        let groups = groups.into_iter().map(|group| format!("Impersonate-Group: {group}"));
        groups.chain([format!("Impersonate-User: {user}")]).collect()
    }
}

fn user_name(namespace: &str, name: &str) -> String {
    format!("{namespace}:{}", name.replace('/', "-"))
}

/// The resource of a scenario's subject.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupResource<'a> {
    pub(super) group: &'a str,
    pub(super) plural: &'a str,
}

/// Returns the RBAC objects for a user of a scenario. `own_rules` are the rules that the scenario lists for the name.
pub(super) fn grants(name: &str, namespace: &str, subject: GroupResource<'_>, own_rules: Option<&Value>) -> Vec<Value> {
    let user = user_name(namespace, name);
    let binding = |kind: &str, role: &str| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind,
            "metadata": {"name": format!("{user}:{role}")},
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": user}],
        })
    };

    // No controller aggregates these roles, so their parts are bound as well.
    let levels = ["view", "edit", "admin"];
    if let Some(level) = levels.iter().position(|level| *level == name) {
        let parts = levels[..=level].iter().map(|level| format!("system:aggregate-to-{level}"));
        return parts.chain([name.to_owned()]).map(|role| binding("RoleBinding", &role)).collect();
    }

    let GroupResource { group, plural } = subject;
    let rule =
        |resource: &str, verbs: &[&str]| json!([{"apiGroups": [group], "resources": [resource], "verbs": verbs}]);
    let rules = match (own_rules, name.strip_prefix(HOLDER_OF)) {
        (Some(rules), _) => rules.clone(),
        (None, Some(subresource)) => rule(&format!("{plural}/{subresource}"), &ALL_VERBS),
        (None, None) if name == "holder" => rule(plural, &ALL_VERBS),
        (None, None) if name == "updater" => rule(plural, &["update", "patch"]),
        (None, None) => json!([]),
    };

    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": user}, "rules": rules,
    });
    vec![role, binding("ClusterRoleBinding", &user)]
}
