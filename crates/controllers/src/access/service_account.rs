//! Creates the `default` ServiceAccount in every active namespace.
//! Spec: <https://kubernetes.io/docs/concepts/security/service-accounts/#default-service-accounts>.

use api::kinds::namespace::NAMESPACE;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api_json::json;
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The ServiceAccount controller.
pub const CONTROLLER: Controller = Controller {
    name: "service-account",
    account: "service-account-controller",
    watches: &[
        Watch { kinds: Kinds::One(&NAMESPACE), keys: change::itself },
        Watch { kinds: Kinds::One(&SERVICE_ACCOUNT), keys: removed },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The ServiceAccount of pods that do not specify one.
const DEFAULT: &str = "default";

/// Enqueues the namespace whose `default` ServiceAccount was deleted.
fn removed(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() && change.name() == DEFAULT {
        keys.push(Key::new("", change.namespace()));
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let is_active = view.namespaces().get("", &key.name).is_some_and(|namespace| !namespace.is_being_deleted());
    if !is_active || view.service_accounts().get(&key.name, DEFAULT).is_some() {
        return Plan::default();
    }

    let object = json!({ "metadata": { "name": DEFAULT } });
    let create = Action::Create { kind: SERVICE_ACCOUNT.clone(), namespace: key.name.clone(), object };
    Plan { actions: vec![create], wake_at: None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{World, dying};

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("", "a")), expect);
    }

    #[test]
    fn creates_missing_account_in_active_namespace() {
        let world = || World::default().with(&NAMESPACE, "", "a", json!({}));
        check(&world(), &["create serviceaccounts a/default"]);
        check(&world().with(&SERVICE_ACCOUNT, "a", DEFAULT, json!({})), &[]);
        check(&World::default().with(&NAMESPACE, "", "a", dying(&[])), &[]);
        check(&World::default(), &[]);
    }

    #[test]
    fn deleted_account_enqueues_namespace() {
        let keys = World::keys(&CONTROLLER, &SERVICE_ACCOUNT, "a", DEFAULT, Some(json!({})), None);
        assert_eq!(keys, [Key::new("", "a")]);
        assert_eq!(World::keys(&CONTROLLER, &SERVICE_ACCOUNT, "a", "other", Some(json!({})), None), []);
    }
}
