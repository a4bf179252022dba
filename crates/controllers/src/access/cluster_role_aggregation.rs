//! Fills aggregated ClusterRoles with the rules of the roles that their selectors match.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/rbac/#aggregated-clusterroles>.

use api::kinds::rbac::CLUSTER_ROLE;
use api_json::{Value, json};
use auth::rbac::Rule;
use auth::rbac::aggregate::desired_rules;
use jiff::Timestamp;

use crate::view::Object;
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The ClusterRole aggregation controller.
pub const CONTROLLER: Controller = Controller {
    name: "cluster-role-aggregation",
    account: "clusterrole-aggregation-controller",
    watches: &[Watch { kinds: Kinds::One(&CLUSTER_ROLE), keys }],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// Uses one key for all roles, because any role can aggregate any other. A burst of changes then causes one run.
fn keys(_: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::default());
}

fn reconcile(view: &dyn View, _: &Key, _: Timestamp) -> Plan {
    let roles: Vec<Object> = view.list(&CLUSTER_ROLE, "").collect();
    let roles: Vec<&Value> = roles.iter().map(|role| &**role).collect();
    let actions = roles.iter().filter_map(|role| fill(role, &roles));
    Plan { actions: actions.collect(), wake_at: None }
}

/// Returns the patch that brings an aggregated role up to date, if it needs one.
fn fill(role: &Value, roles: &[&Value]) -> Option<Action> {
    let rules = desired_rules(role, roles)?;
    if rules == Rule::of_role(role) {
        return None;
    }

    let rules: Vec<Value> = rules.iter().map(Rule::to_value).collect();
    Some(Action::Patch {
        target: Target::of(&CLUSTER_ROLE, role),
        part: "",
        patch: Patch::Merge(json!({ "rules": rules })),
        only: Preconditions::unchanged(role),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    fn part(resource: &str) -> Value {
        let rules = json!([{ "verbs": ["get"], "apiGroups": [""], "resources": [resource] }]);
        json!({ "metadata": { "labels": { "part": "yes" } }, "rules": rules })
    }

    fn whole(rules: &Value) -> Value {
        let selectors = json!([{ "matchLabels": { "part": "yes" } }]);
        json!({ "aggregationRule": { "clusterRoleSelectors": selectors }, "rules": rules })
    }

    fn check(rules: &Value, expect: &[&str]) {
        let world = World::default()
            .with(&CLUSTER_ROLE, "", "p1", part("pods"))
            .with(&CLUSTER_ROLE, "", "p2", part("nodes"))
            .with(&CLUSTER_ROLE, "", "other", json!({ "rules": [] }))
            .with(&CLUSTER_ROLE, "", "whole", whole(rules));
        assert_eq!(world.planned(&CONTROLLER, &Key::default()), expect);
    }

    #[test]
    fn aggregates_rules_of_selected_roles() {
        let pods = part("pods")["rules"][0].clone();
        let nodes = part("nodes")["rules"][0].clone();
        let patch = format!("patch clusterroles whole {{\"rules\":[{pods},{nodes}]}}");
        check(&json!([]), &[&patch]);
        check(&Value::Null, &[&patch]);
        check(&json!([nodes]), &[&patch]);
        check(&json!([pods, nodes]), &[]);
    }
}
