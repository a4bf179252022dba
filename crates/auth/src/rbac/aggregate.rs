//! Aggregated ClusterRoles, which combine the rules of other ClusterRoles selected by label.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#aggregated-clusterroles>.

use api_json::Value;
use api_views::{ClusterRole, LabelSelector};

use super::Rule;

/// The label selectors of an aggregated ClusterRole.
#[derive(Clone, Debug)]
pub struct Aggregation {
    selectors: Vec<LabelSelector>,
}

impl Aggregation {
    /// Returns a ClusterRole's aggregation rule, if it has one.
    #[must_use]
    pub fn of_role(role: &Value) -> Option<Self> {
        Some(Self { selectors: ClusterRole::of(role).aggregation_rule_opt()?.cluster_role_selectors().to_vec() })
    }

    /// Returns whether a ClusterRole with these labels (a JSON object) is selected.
    #[must_use]
    pub fn selects(&self, labels: &Value) -> bool {
        self.selectors.iter().any(|selector| matches(selector, labels))
    }
}

/// Returns the distinct rules of several roles, in order.
pub fn union<'a>(roles: impl Iterator<Item = &'a [Rule]>) -> Vec<Rule> {
    let mut seen = std::collections::HashSet::new();
    roles.flatten().filter(|rule| seen.insert(*rule)).cloned().collect()
}

/// Returns the rules that an aggregated ClusterRole should have, given all ClusterRoles. Returns `None` if it is not
/// aggregated.
#[must_use]
pub fn desired_rules(role: &Value, all: &[&Value]) -> Option<Vec<Rule>> {
    let aggregation = Aggregation::of_role(role)?;
    let name = |role: &Value| api::meta::name(role).to_owned();
    let role_name = name(role);
    let labels = |role: &Value| Value::from(ClusterRole::of(role).metadata().labels().clone());
    let mut sources: Vec<&&Value> =
        all.iter().filter(|other| name(other) != role_name && aggregation.selects(&labels(other))).collect();
    sources.sort_by_key(|role| name(role));
    let rules: Vec<Vec<Rule>> = sources.iter().map(|role| Rule::of_role(role)).collect();
    Some(union(rules.iter().map(Vec::as_slice)))
}

/// Returns whether a LabelSelector matches the labels. An unknown operator matches nothing.
fn matches(selector: &LabelSelector, labels: &Value) -> bool {
    let label = |key: &str| labels.get(key).and_then(Value::as_str);
    let equal = selector.match_labels().iter().all(|(key, value)| label(key) == value.as_str());
    equal
        && selector.match_expressions().iter().all(|term| {
            let value = label(term.key());
            let listed = || value.is_some_and(|value| term.values().iter().any(|item| item == value));
            match term.operator() {
                "In" => listed(),
                "NotIn" => !listed(),
                "Exists" => value.is_some(),
                "DoesNotExist" => value.is_none(),
                _ => false,
            }
        })
}
