//! Creates the GatewayClass `mesh`, once for each installation of the Gateway API's CRDs.

use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::ingress_class::{BUILT_IN_CLASS, INGRESS_CLASS};
use api::kinds::namespace::NAMESPACE;
use api::{condition, meta};
use api_json::{Value, json};
use ingress_core::classes::ClassOwner;
use ingress_core::gateway;
use jiff::{SignedDuration, Timestamp};

use super::created_once::Marker;
use super::gateway::{CLASSES, definition, kind};
use crate::{Action, Controller, Key, Kinds, Plan, View, Watch, change};

/// The controller for the built-in GatewayClass. It has a single key.
pub const CONTROLLER: Controller = Controller {
    name: "gateway-class",
    account: "gateway-class-controller",
    watches: &[
        Watch { kinds: Kinds::One(&CUSTOM_RESOURCE_DEFINITION), keys: |_, keys| keys.push(Key::default()) },
        Watch { kinds: Kinds::One(&INGRESS_CLASS), keys: |_, keys| keys.push(Key::default()) },
        Watch { kinds: Kinds::One(&NAMESPACE), keys: |_, keys| keys.push(Key::default()) },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// Holds the UID of the CRD for which the class was created.
const CREATED: &str = "mesh.dev/gateway-class";

/// The API server loads a kind shortly after its CRD is established, and no object changes then.
const CATALOG_DELAY: SignedDuration = SignedDuration::from_secs(1);

fn reconcile(view: &dyn View, _: &Key, now: Timestamp) -> Plan {
    let Some(definition) = definition(view, CLASSES) else { return Plan::default() };
    if !condition::holds(&definition, "Established") || meta::is_being_deleted(&definition) {
        return Plan::default();
    }

    // Deleting Mesh's IngressClass turns the built-in proxy off, and a GatewayClass would turn it on again.
    let is_proxy_on = view.ingress_classes().list("").any(|class| ClassOwner::of(&class).is_built_in());
    let marker = Marker { annotation: CREATED, value: meta::uid(&definition) };
    if !is_proxy_on || marker.is_set(view) {
        return Plan::default();
    }

    let Some(kind) = kind(view.catalog(), CLASSES) else {
        return Plan { actions: Vec::new(), wake_at: Some(now + CATALOG_DELAY) };
    };

    let create = view.list(kind, "").all(|class| !replaces_built_in(&class)).then(|| {
        let object = json!({
            "apiVersion": kind.api_version(),
            "kind": kind.kind(),
            "metadata": { "name": BUILT_IN_CLASS },
            "spec": { "controllerName": gateway::CONTROLLER },
        });
        Action::Create { kind: kind.clone(), namespace: String::new(), object }
    });
    Plan { actions: marker.set_after(view, create).into_iter().collect(), wake_at: None }
}

/// An administrator who has only a dedicated class may want no Gateways on the nodes' addresses.
fn replaces_built_in(class: &Value) -> bool {
    meta::name(class) == BUILT_IN_CLASS || class["spec"]["controllerName"] == gateway::CONTROLLER
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::test_definitions::{definition, stored_kind};
    use crate::world::World;

    const DEFINITION: &str = "gatewayclasses.gateway.networking.k8s.io";

    fn classes_definition() -> Value {
        definition(gateway::GROUP, "GatewayClass", CLASSES, "Cluster")
    }

    fn established() -> World {
        World::default()
            .with(&NAMESPACE, "", "kube-system", json!({}))
            .with(&INGRESS_CLASS, "", "mesh", json!({ "spec": { "controller": ingress_core::ingress::CONTROLLER } }))
            .with(&CUSTOM_RESOURCE_DEFINITION, "", DEFINITION, classes_definition())
    }

    #[test]
    fn is_created_once_unless_the_user_has_decided() {
        let kind = stored_kind(&classes_definition());
        let served = || established().with_custom_kinds(std::slice::from_ref(&kind));
        let with_class = |name, controller: &str| {
            served().with(&kind, "", name, json!({ "spec": { "controllerName": controller } }))
        };
        let marked = |uid: &str| {
            served().with(&NAMESPACE, "", "kube-system", json!({ "metadata": { "annotations": { CREATED: uid } } }))
        };

        for (case, world, expected) in [
            ("new CRDs", served(), "create patch"),
            ("another controller", with_class("cilium", "io.cilium/gateway-controller"), "create patch"),
            ("reinstalled CRDs", marked("earlier"), "create patch"),
            ("deleted class", marked(&format!("u-{DEFINITION}")), ""),
            ("name taken", with_class("mesh", "example.com/mesh"), "patch"),
            ("own class", with_class("own", gateway::CONTROLLER), "patch"),
            ("proxy off", served().without(&INGRESS_CLASS, "", "mesh"), ""),
            ("no CRDs", served().without(&CUSTOM_RESOURCE_DEFINITION, "", DEFINITION), ""),
        ] {
            let planned = world.planned(&CONTROLLER, &Key::default());
            let verbs: Vec<&str> = planned.iter().filter_map(|action| action.split(' ').next()).collect();
            assert_eq!(verbs.join(" "), expected, "{case}");
        }
    }

    #[test]
    fn waits_until_the_kind_is_served() {
        let plan = established().plan(&CONTROLLER, &Key::default());
        assert!(plan.actions.is_empty() && plan.wake_at.is_some());
    }
}
