//! Publishes the API servers' CA as the `kube-root-ca.crt` ConfigMap in every active namespace, and reverts changes to
//! it.
//! Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/service-accounts-admin/#bound-service-account-tokens>.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_json::{Value, json};
use api_views::ConfigMap;
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The root CA publisher.
pub const CONTROLLER: Controller = Controller {
    name: "root-ca",
    account: "root-ca-cert-publisher",
    watches: &[
        Watch { kinds: Kinds::One(&NAMESPACE), keys: change::itself },
        Watch { kinds: Kinds::One(&CONFIG_MAP), keys: published },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The ConfigMap from which pods read the API server's CA.
const NAME: &str = "kube-root-ca.crt";

/// The annotation that describes the ConfigMap.
const ANNOTATION: &str = "kubernetes.io/description";

const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
                           endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
                           guaranteed across distributions of Kubernetes clusters.";

/// Enqueues the namespace of a CA ConfigMap that was changed or deleted.
fn published(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.name() == NAME {
        keys.push(Key::new("", change.namespace()));
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let is_active = view.namespaces().get("", &key.name).is_some_and(|namespace| !namespace.is_being_deleted());
    if !is_active || view.cluster().root_ca_pem.is_empty() {
        return Plan::default();
    }

    let data = json!({ "ca.crt": view.cluster().root_ca_pem });
    let action = match view.config_maps().get(&key.name, NAME) {
        None => create(&key.name, &data),
        Some(existing) if is_up_to_date(&existing, &data) => return Plan::default(),
        Some(existing) => repair(&existing, data),
    };
    Plan { actions: vec![action], wake_at: None }
}

fn is_up_to_date(existing: &ConfigMap, data: &Value) -> bool {
    existing.as_value().get("data") == Some(data) && existing.annotation(ANNOTATION) == Some(DESCRIPTION)
}

fn create(namespace: &str, data: &Value) -> Action {
    let object = json!({ "metadata": { "name": NAME, "annotations": { ANNOTATION: DESCRIPTION } }, "data": data });
    Action::Create { kind: CONFIG_MAP.clone(), namespace: namespace.to_owned(), object }
}

/// Restores the data and the description of a ConfigMap that was changed.
///
/// Uses an update, because the controller's role cannot patch.
fn repair(existing: &ConfigMap, data: Value) -> Action {
    let mut annotations = existing.metadata().annotations().clone();
    annotations.insert(ANNOTATION, DESCRIPTION.into());

    let mut object = existing.to_value();
    object["data"] = data;
    meta::set(&mut object, "annotations", Some(annotations.into()));
    Action::Update { kind: CONFIG_MAP.clone(), part: "", object }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::{World, dying};

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("", "a")), expect);
    }

    #[test]
    fn publishes_ca_in_active_namespaces() {
        let world = || World::default().with(&NAMESPACE, "", "a", json!({}));
        let described = json!({ "annotations": { ANNOTATION: DESCRIPTION } });
        check(&world(), &["create configmaps a/kube-root-ca.crt"]);
        let right = json!({ "data": { "ca.crt": "PEM" }, "metadata": described });
        check(&world().with(&CONFIG_MAP, "a", NAME, right), &[]);
        let wrong = json!({ "data": { "ca.crt": "old", "x": "y" }, "metadata": described });
        check(&world().with(&CONFIG_MAP, "a", NAME, wrong), &["update configmaps a/kube-root-ca.crt"]);
        check(&World::default().with(&NAMESPACE, "", "a", dying(&[])), &[]);
    }

    #[test]
    fn repairs_config_map_and_preserves_other_fields() {
        let modified = json!({ "data": {}, "metadata": { "annotations": { "own": "1" }, "name": NAME } });
        let Action::Update { object, .. } = repair(ConfigMap::of(&modified), json!({ "ca.crt": "PEM" })) else {
            panic!("no update")
        };
        assert_eq!(object["data"], json!({ "ca.crt": "PEM" }));
        assert_eq!(meta::annotation(&object, "own"), Some("1"));
        assert_eq!(meta::annotation(&object, ANNOTATION), Some(DESCRIPTION));
    }
}
