//! Renders the default roles and bindings as objects, and reconciles them with the existing ones. An administrator's
//! additions are kept. Missing parts are restored unless the object has `autoupdate: "false"`.

use api::kinds::read::{child, items};
use api::meta;
use api_json::{Value, json};

use super::controllers::{CONTROLLERS, PREFIX};
use super::roles::{BINDINGS, NAMESPACED_ROLES, SYSTEM_ROLES};
use super::users::USER_ROLES;
use super::{AUTOUPDATE, BindingSpec, LABEL, RoleSpec, RuleSpec};
use crate::rbac::{GROUP, Rule, aggregate};

const API_VERSION: &str = "rbac.authorization.k8s.io/v1";

/// Namespace of the controllers' ServiceAccounts.
const SYSTEM_NAMESPACE: &str = "kube-system";

/// A change that restores one default object.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Create the missing object.
    Create(Value),
    /// Update an incomplete object to this value.
    Update(Value),
    /// Delete the binding and create this one, because its `roleRef` differs and is immutable.
    Replace(Value),
}

/// Returns all default roles and bindings, roles first.
#[must_use]
pub fn desired() -> Vec<Value> {
    let specs = USER_ROLES.iter().chain(SYSTEM_ROLES).chain(NAMESPACED_ROLES);
    let mut objects: Vec<Value> = specs.map(role).collect();
    objects.extend(CONTROLLERS.iter().map(|(name, rules)| controller_role(name, rules)));
    fill_aggregated(&mut objects);

    objects.extend(BINDINGS.iter().map(binding));
    objects.extend(CONTROLLERS.iter().map(|(name, _)| controller_binding(name)));
    objects
}

/// Returns the changes that restore the defaults. `existing` looks up an object by kind, namespace and name.
#[must_use]
pub fn missing<'a>(existing: impl Fn(&str, &str, &str) -> Option<&'a Value>) -> Vec<Change> {
    let change =
        |expected: Value| match existing(meta::kind(&expected), meta::namespace(&expected), meta::name(&expected)) {
            None => Some(Change::Create(expected)),
            Some(present) => repair(present, expected),
        };
    desired().into_iter().filter_map(change).collect()
}

/// Returns the change that adds what `present` lacks of `expected`, or `None` if it lacks nothing or has opted out.
fn repair(present: &Value, expected: Value) -> Option<Change> {
    if meta::annotation(present, AUTOUPDATE) == Some("false") {
        return None;
    }
    if present.get("roleRef") != expected.get("roleRef") {
        return Some(Change::Replace(expected));
    }

    let mut repaired = present.clone();
    for map in ["labels", "annotations"] {
        add_entries(&mut repaired, map, &expected);
    }
    // The rules of an aggregated role are left alone, because the aggregation controller writes them.
    match expected.get("aggregationRule") {
        Some(rule) => repaired["aggregationRule"] = rule.clone(),
        None if expected.get("rules").is_some() => add_rules(&mut repaired, &expected),
        None => add_items(&mut repaired, "subjects", items(&expected, "/subjects")),
    }

    (repaired != *present).then_some(Change::Update(repaired))
}

/// Adds the missing entries of the metadata field `map`. Existing values are kept.
fn add_entries(object: &mut Value, map: &str, expected: &Value) {
    let Some(expected) = expected["metadata"][map].as_object() else { return };
    let Some(present) = object.get_mut("metadata").and_then(|metadata| child(metadata, map)) else { return };

    for (key, value) in expected {
        present.entry(key.as_str()).or_insert_with(|| value.clone());
    }
}

/// Adds the rules that the role does not fully cover.
fn add_rules(object: &mut Value, expected: &Value) {
    let held = Rule::of_role(object);
    let covered = |rule: &Rule| rule.atoms().iter().all(|atom| held.iter().any(|own| own.covers(atom)));
    let missing: Vec<Value> =
        Rule::of_role(expected).iter().filter(|rule| !covered(rule)).map(Rule::to_value).collect();
    add_items(object, "rules", &missing);
}

fn add_items(object: &mut Value, list: &str, expected: &[Value]) {
    let present = items(object, &format!("/{list}")).to_vec();
    let missing: Vec<Value> = expected.iter().filter(|item| !present.contains(item)).cloned().collect();
    if !missing.is_empty() {
        object[list] = present.into_iter().chain(missing).collect();
    }
}

/// Gives each aggregated role the rules of the roles that it selects.
fn fill_aggregated(objects: &mut [Value]) {
    // One round per aggregation level: view, edit, admin.
    for _ in 0..3 {
        let all = objects.to_vec();
        let all: Vec<&Value> = all.iter().collect();
        for object in objects.iter_mut() {
            if let Some(rules) = aggregate::desired_rules(object, &all) {
                object["rules"] = rules.iter().map(Rule::to_value).collect();
            }
        }
    }
}

fn role(spec: &RoleSpec) -> Value {
    let kind = if spec.namespace.is_empty() { "ClusterRole" } else { "Role" };
    let mut role = object(kind, spec.namespace, spec.name);
    role["rules"] = spec.rules.iter().map(rule).collect();

    if !spec.aggregate_to.is_empty() {
        role["metadata"]["labels"][aggregate_label(spec.aggregate_to)] = "true".into();
    }
    if !spec.aggregates.is_empty() {
        let selector = json!({ "matchLabels": { aggregate_label(spec.aggregates): "true" } });
        role["aggregationRule"] = json!({ "clusterRoleSelectors": [selector] });
    }

    role
}

fn aggregate_label(whole: &str) -> String {
    format!("{GROUP}/aggregate-to-{whole}")
}

fn rule(spec: &RuleSpec) -> Value {
    let rule = Rule {
        verbs: split_list(spec.verbs),
        api_groups: if spec.resources.is_empty() { Vec::new() } else { split_list(spec.groups) },
        resources: if spec.resources.is_empty() { Vec::new() } else { split_list(spec.resources) },
        resource_names: if spec.names.is_empty() { Vec::new() } else { split_list(spec.names) },
        non_resource_urls: if spec.urls.is_empty() { Vec::new() } else { split_list(spec.urls) },
    };
    rule.to_value()
}

/// Splits a comma-separated list and sorts it, as upstream does.
pub(crate) fn split_list(list: &str) -> Vec<String> {
    let mut entries: Vec<String> = list.split(',').map(str::to_owned).collect();
    entries.sort_unstable();
    entries
}

fn binding(spec: &BindingSpec) -> Value {
    let (kind, role) = match spec.namespace {
        "" => ("ClusterRoleBinding", "ClusterRole"),
        _ => ("RoleBinding", "Role"),
    };

    let mut binding = object(kind, spec.namespace, spec.name);
    binding["roleRef"] = json!({ "apiGroup": GROUP, "kind": role, "name": spec.role });
    if !spec.subjects.is_empty() {
        binding["subjects"] = spec.subjects.iter().map(|(kind, name)| subject(kind, name)).collect();
    }
    binding
}

fn subject(kind: &str, name: &str) -> Value {
    match kind {
        "ServiceAccount" => json!({ "kind": kind, "name": name, "namespace": SYSTEM_NAMESPACE }),
        _ => json!({ "apiGroup": GROUP, "kind": kind, "name": name }),
    }
}

fn controller_role(name: &str, rules: &[RuleSpec]) -> Value {
    let mut role = object("ClusterRole", "", &format!("{PREFIX}{name}"));
    role["rules"] = rules.iter().map(rule).collect();
    role
}

fn controller_binding(name: &str) -> Value {
    let role = format!("{PREFIX}{name}");
    let mut binding = object("ClusterRoleBinding", "", &role);
    binding["roleRef"] = json!({ "apiGroup": GROUP, "kind": "ClusterRole", "name": role });
    binding["subjects"] = json!([subject("ServiceAccount", name)]);
    binding
}

fn object(kind: &str, namespace: &str, name: &str) -> Value {
    let mut object = json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": {
        "name": name, "labels": { LABEL.0: LABEL.1 }, "annotations": { AUTOUPDATE: "true" } } });
    if !namespace.is_empty() {
        object["metadata"]["namespace"] = namespace.into();
    }
    object
}
