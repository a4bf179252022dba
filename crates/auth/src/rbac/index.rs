//! An index of roles and bindings by subject, so that a decision reads only the bindings of the user and its groups.
//! Each object replaces its previous version.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use api::meta;
use api_json::Value;
use api_views::{ClusterRole, RoleBinding};

use super::Rule;
use super::aggregate::Aggregation;
use crate::User;
use crate::user::service_account_name;

/// All roles and bindings of a cluster. Uses about as much memory as their names and rules.
#[derive(Clone, Debug, Default)]
pub struct RbacIndex {
    cluster: Scope,
    namespaces: HashMap<String, Scope>,
    /// The aggregated ClusterRoles.
    aggregated: HashMap<String, Aggregation>,
    /// The labels of every ClusterRole.
    labels: HashMap<String, Value>,
}

/// The roles and bindings of one namespace, or the cluster-scoped ones.
#[derive(Clone, Debug, Default)]
struct Scope {
    roles: HashMap<String, Arc<[Rule]>>,
    bindings: HashMap<String, Arc<Binding>>,
    users: HashMap<String, Vec<Entry>>,
    groups: HashMap<String, Vec<Entry>>,
}

/// A binding and the index of one of its subjects.
#[derive(Clone, Debug)]
struct Entry {
    binding: Arc<Binding>,
    subject: usize,
}

#[derive(Debug)]
struct Binding {
    namespace: String,
    name: String,
    role_kind: String,
    role: String,
    subjects: Vec<Subject>,
}

#[derive(Debug)]
struct Subject {
    kind: String,
    name: String,
    /// The namespace of a ServiceAccount subject.
    namespace: String,
}

/// A binding that applies to a user, and the rules that it grants.
#[derive(Debug)]
pub struct Grant<'a> {
    /// The role's rules, or `None` if the role does not exist.
    pub rules: Option<&'a [Rule]>,
    binding: &'a Binding,
    subject: &'a Subject,
}

impl RbacIndex {
    /// Creates an empty index, which allows nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds or updates a Role, ClusterRole, RoleBinding or ClusterRoleBinding. Returns `false` for any other kind.
    pub fn put(&mut self, object: &Value) -> bool {
        let kind = meta::kind(object);
        let namespace = meta::namespace(object);
        let name = meta::name(object);
        match kind {
            "ClusterRole" => self.put_cluster_role(name, object),
            "Role" => {
                let rules = Rule::of_role(object).into();
                self.scope(namespace).roles.insert(name.to_owned(), rules);
            }
            "ClusterRoleBinding" => self.cluster.bind(Binding::from_value("", object)),
            "RoleBinding" => self.scope(namespace).bind(Binding::from_value(namespace, object)),
            _ => return false,
        }
        true
    }

    /// Removes an object. Does nothing if it is not in the index.
    pub fn remove(&mut self, kind: &str, namespace: &str, name: &str) {
        match kind {
            "ClusterRole" => {
                self.aggregated.remove(name);
                self.labels.remove(name);
                self.cluster.roles.remove(name);
                self.aggregate();
            }
            "ClusterRoleBinding" => self.cluster.unbind(name),
            "Role" | "RoleBinding" => {
                let Some(scope) = self.namespaces.get_mut(namespace) else { return };
                match kind {
                    "Role" => _ = scope.roles.remove(name),
                    _ => scope.unbind(name),
                }

                if scope.roles.is_empty() && scope.bindings.is_empty() {
                    self.namespaces.remove(namespace);
                }
            }
            _ => {}
        }
    }

    /// Calls `visitor` for each binding that applies to the user, cluster-wide ones first, until it returns `false`. A
    /// binding is visited once per matching subject.
    pub fn visit(&self, user: &User, namespace: &str, visitor: &mut dyn FnMut(Grant<'_>) -> bool) {
        let namespaced = if namespace.is_empty() { None } else { self.namespaces.get(namespace) };
        for scope in [Some(&self.cluster), namespaced].into_iter().flatten() {
            for entry in scope.entries(user) {
                let binding = &*entry.binding;
                let rules = self.rules(&binding.role_kind, &binding.namespace, &binding.role);
                if !visitor(Grant { rules, binding, subject: &binding.subjects[entry.subject] }) {
                    return;
                }
            }
        }
    }

    /// Returns the rules of the role that a `roleRef` names.
    #[must_use]
    pub fn rules(&self, kind: &str, namespace: &str, name: &str) -> Option<&[Rule]> {
        let scope = match kind {
            "ClusterRole" => &self.cluster,
            "Role" => self.namespaces.get(namespace)?,
            _ => return None,
        };
        scope.roles.get(name).map(|rules| &**rules)
    }

    /// Returns the user's rules in a namespace (cluster-wide if empty), and errors for bindings whose role is missing.
    #[must_use]
    pub fn rules_for(&self, user: &User, namespace: &str) -> (Vec<Rule>, Vec<String>) {
        let mut rules = Vec::new();
        let mut errors = Vec::new();
        let mut seen = HashSet::new();
        self.visit(user, namespace, &mut |grant| {
            // `visit` reports a binding once for each subject that matches the user.
            if seen.insert(std::ptr::from_ref(grant.binding)) {
                match grant.rules {
                    Some(granted) => rules.extend_from_slice(granted),
                    None => errors.push(grant.role_not_found()),
                }
            }
            true
        });
        (rules, errors)
    }

    fn scope(&mut self, namespace: &str) -> &mut Scope {
        self.namespaces.entry(namespace.to_owned()).or_default()
    }

    fn put_cluster_role(&mut self, name: &str, object: &Value) {
        let rules: Arc<[Rule]> = Rule::of_role(object).into();
        let labels = Value::from(ClusterRole::of(object).metadata().labels().clone());
        match Aggregation::of_role(object) {
            Some(aggregation) => _ = self.aggregated.insert(name.to_owned(), aggregation),
            None => _ = self.aggregated.remove(name),
        }

        self.labels.insert(name.to_owned(), labels);
        self.cluster.roles.insert(name.to_owned(), rules);

        self.aggregate();
    }

    /// Recomputes the aggregated roles. They can be nested, so this repeats until nothing changes, at most once per
    /// role.
    fn aggregate(&mut self) {
        for _ in 0..self.aggregated.len() {
            let mut changed = false;
            for (name, aggregation) in &self.aggregated {
                let roles = self.labels.iter().filter(|(other, labels)| *other != name && aggregation.selects(labels));
                let mut names: Vec<&String> = roles.map(|(source, _)| source).collect();
                // The labels are in a hash map. Sorting gives the rules the same order in every round.
                names.sort_unstable();
                let sources = names.iter().filter_map(|source| self.cluster.roles.get(*source));
                let rules = super::aggregate::union(sources.map(|rules| &**rules));
                if self.cluster.roles.get(name).is_none_or(|present| **present != *rules) {
                    self.cluster.roles.insert(name.clone(), rules.into());
                    changed = true;
                }
            }

            if !changed {
                return;
            }
        }
    }
}

impl Scope {
    /// Returns the bindings that name the user, followed by those that name one of its groups.
    fn entries<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Entry> {
        let direct = self.users.get(&user.name).into_iter();
        direct.chain(user.groups.iter().filter_map(|group| self.groups.get(group))).flatten()
    }

    fn bind(&mut self, binding: Binding) {
        self.unbind(&binding.name);

        let binding = Arc::new(binding);
        for (index, subject) in binding.subjects.iter().enumerate() {
            let entry = Entry { binding: Arc::clone(&binding), subject: index };
            if let Some((map, key)) = self.slot(subject) {
                map.entry(key).or_default().push(entry);
            }
        }
        self.bindings.insert(binding.name.clone(), binding);
    }

    fn unbind(&mut self, name: &str) {
        let Some(binding) = self.bindings.remove(name) else { return };
        for subject in &binding.subjects {
            let Some((map, key)) = self.slot(subject) else { continue };
            if let Some(entries) = map.get_mut(&key) {
                entries.retain(|entry| !Arc::ptr_eq(&entry.binding, &binding));
                if entries.is_empty() {
                    map.remove(&key);
                }
            }
        }
    }

    /// Returns the map and the key under which a subject's bindings are indexed. A ServiceAccount is indexed as a user.
    fn slot(&mut self, subject: &Subject) -> Option<(&mut HashMap<String, Vec<Entry>>, String)> {
        match subject.kind.as_str() {
            "User" => Some((&mut self.users, subject.name.clone())),
            "Group" => Some((&mut self.groups, subject.name.clone())),
            "ServiceAccount" if !subject.namespace.is_empty() => {
                Some((&mut self.users, service_account_name(&subject.namespace, &subject.name)))
            }
            _ => None,
        }
    }
}

impl Binding {
    fn from_value(namespace: &str, object: &Value) -> Self {
        let object = RoleBinding::of(object);
        let subject = |subject: &api_views::Subject| Subject {
            kind: subject.kind().to_owned(),
            name: subject.name().to_owned(),
            // A RoleBinding's subject without a namespace is in the binding's namespace.
            namespace: Some(subject.namespace()).filter(|own| !own.is_empty()).unwrap_or(namespace).to_owned(),
        };
        Self {
            namespace: namespace.to_owned(),
            name: object.metadata().name().to_owned(),
            role_kind: object.role_ref().kind().to_owned(),
            role: object.role_ref().name().to_owned(),
            subjects: object.subjects().iter().map(subject).collect(),
        }
    }
}

impl Grant<'_> {
    /// Returns the error message for a binding whose role is missing.
    #[must_use]
    pub fn role_not_found(&self) -> String {
        role_not_found(&self.binding.role_kind, &self.binding.role)
    }
}

/// Returns the error message for a missing role.
pub(super) fn role_not_found(kind: &str, name: &str) -> String {
    format!("{}.rbac.authorization.k8s.io {} not found", kind.to_lowercase(), api::gotext::quote(name))
}

impl fmt::Display for Grant<'_> {
    /// Formats the grant for the reason of an authorization decision.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let binding = self.binding;
        let subject = self.subject;
        match binding.namespace.as_str() {
            "" => write!(f, "ClusterRoleBinding {:?}", binding.name)?,
            namespace => write!(f, "RoleBinding \"{}/{namespace}\"", binding.name)?,
        }
        write!(f, " of {} {:?} to ", binding.role_kind, binding.role)?;
        match subject.kind.as_str() {
            "ServiceAccount" => write!(f, "ServiceAccount \"{}/{}\"", subject.name, subject.namespace),
            kind => write!(f, "{kind} {:?}", subject.name),
        }
    }
}
