//! Provides two things that manifests written for k3s rely on: the StorageClass `local-path`, and the control-plane
//! labels. It acts only on a request that the API server has authorized; see [`auth::k3s_compat`].
//!
//! Creating them up front would conflict with a separately installed local-path-provisioner, and would keep pods that
//! avoid control-plane nodes off every node of a small cluster.

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::storage_class::{LOCAL, STORAGE_CLASS};
use api_json::{Value, json};
use auth::k3s_compat::{self, CLASS, Prerequisite};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::{Action, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch};

/// The controller for k3s compatibility. It has a single key.
pub const CONTROLLER: Controller = Controller {
    name: "k3s-compat",
    account: "k3s-prerequisites-controller",
    watches: &[
        Watch { kinds: Kinds::One(&NAMESPACE), keys: |_, keys| keys.push(Key::default()) },
        Watch { kinds: Kinds::One(&NODE), keys: |_, keys| keys.push(Key::default()) },
        Watch { kinds: Kinds::One(&STORAGE_CLASS), keys: |_, keys| keys.push(Key::default()) },
    ],
    on_cluster_change: |_, keys| keys.push(Key::default()),
    reconcile,
};

fn reconcile(view: &dyn View, _: &Key, _: Timestamp) -> Plan {
    let Some(namespace) = view.namespaces().get("", k3s_compat::NAMESPACE) else { return Plan::default() };

    let mut actions = Vec::new();
    for (prerequisite, annotation) in Prerequisite::ALL {
        let Some(value) = namespace.annotation(annotation) else { continue };

        // A request is used once, so that it does not bring back what an administrator removes later.
        if exists(view, prerequisite) {
            actions.push(patch_metadata(
                &NAMESPACE,
                namespace.as_value(),
                &json!({ "annotations": { annotation: null } }),
            ));
            continue;
        }

        match prerequisite {
            Prerequisite::StorageClass => actions.push(create_class()),
            Prerequisite::NodeLabel(label) => actions.extend(label_voters(view, label, value)),
        }
    }

    Plan { actions, wake_at: None }
}

fn exists(view: &dyn View, prerequisite: Prerequisite) -> bool {
    match prerequisite {
        Prerequisite::StorageClass => view.storage_classes().get("", CLASS).is_some(),
        // Once any node has the label, the administrator decides which nodes do.
        Prerequisite::NodeLabel(label) => view.nodes().list("").any(|node| node.label(label).is_some()),
    }
}

fn create_class() -> Action {
    let object = json!({
        "metadata": { "name": CLASS },
        "provisioner": LOCAL,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    Action::Create { kind: STORAGE_CLASS.clone(), namespace: String::new(), object }
}

fn label_voters(view: &dyn View, label: &str, value: &str) -> Vec<Action> {
    let cluster = view.cluster();
    let voters = cluster.members.iter().filter(|member| cluster.voters.contains(&member.id));
    let nodes = voters.filter_map(|voter| view.nodes().get("", &voter.name));

    nodes.map(|node| patch_metadata(&NODE, node.as_value(), &json!({ "labels": { label: value } }))).collect()
}

fn patch_metadata(kind: &Kind, object: &Value, metadata: &Value) -> Action {
    Action::Patch {
        target: Target::of(kind, object),
        part: "",
        patch: Patch::Merge(json!({ "metadata": metadata })),
        only: Preconditions::uid(object),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Member;
    use crate::world::World;

    fn requesting(annotation: &str) -> World {
        let member = |name: &str| Member { id: name.into(), name: name.into(), ..Member::default() };
        let namespace = json!({ "metadata": { "annotations": { annotation: "" } } });

        let world = World::default().member(member("a")).member(member("b")).voters(&["a"]);
        world.with(&NAMESPACE, "", k3s_compat::NAMESPACE, namespace)
    }

    #[track_caller]
    fn check(world: &World, expected: &[&str]) {
        let planned = world.planned(&CONTROLLER, &Key::default());
        assert_eq!(planned.len(), expected.len(), "{planned:?}");
        assert!(planned.iter().zip(expected).all(|(action, part)| action.contains(part)), "{planned:?}");
    }

    #[test]
    fn creates_the_class_once_on_request() {
        check(&requesting("unrelated"), &[]);

        let world = requesting("mesh.dev/create-local-path");
        check(&world, &[CLASS]);
        check(&world.with(&STORAGE_CLASS, "", CLASS, json!({})), &[r#"create-local-path":null"#]);
    }

    #[test]
    fn request_for_a_label_waits_for_a_voter_to_register() {
        let world = requesting("mesh.dev/label-master").with(&NODE, "", "b", json!({}));
        check(&world, &[]);

        let world = world.with(&NODE, "", "a", json!({}));
        check(&world, &[r#"a {"metadata":{"labels":{"node-role.kubernetes.io/master":""}}}"#]);

        let labelled = json!({ "metadata": { "labels": { "node-role.kubernetes.io/master": "true" } } });
        check(&world.with(&NODE, "", "c", labelled), &[r#"label-master":null"#]);
    }
}
