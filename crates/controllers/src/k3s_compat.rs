//! Provides two things that manifests written for k3s rely on, when an object first needs them: the StorageClass
//! `local-path`, and the control-plane labels.
//!
//! Creating them up front would conflict with a separately installed local-path-provisioner, and would keep pods that
//! avoid control-plane nodes off every node of a small cluster.

use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::node::NODE;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::storage_class::{LOCAL, STORAGE_CLASS};
use api::meta;
use api_json::json;
use api_views::{Node, PersistentVolumeClaim, PodSpec};
use jiff::Timestamp;

use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The controller for k3s compatibility. A key is the class's name, or a label and its value.
pub const CONTROLLER: Controller = Controller {
    name: "k3s-compat",
    account: "k3s-compat-controller",
    watches: &[
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: of_claim },
        Watch { kinds: Kinds::One(&POD), keys: |change, keys| of_pod_spec(change, "/spec", keys) },
        Watch { kinds: Kinds::One(&DAEMON_SET), keys: |change, keys| of_pod_spec(change, "/spec/template/spec", keys) },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const CLASS: &str = "local-path";

const LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];

/// The values that k3s and kubeadm give the labels.
const VALUES: [&str; 2] = ["true", ""];

fn of_claim(change: &dyn Change, keys: &mut Vec<Key>) {
    let is_waiting = |claim: &PersistentVolumeClaim| {
        claim.spec().storage_class_name() == CLASS && claim.spec().volume_name().is_empty()
    };
    keys.extend(
        change.after_as::<PersistentVolumeClaim>().filter(|claim| is_waiting(claim)).map(|_| Key::new(CLASS, "")),
    );
}

fn of_pod_spec(change: &dyn Change, pointer: &str, keys: &mut Vec<Key>) {
    let object = LABELS.iter().any(|label| change.may_have(label)).then(|| change.after()).flatten();
    let Some(spec) = object.as_ref().and_then(|object| object.pointer(pointer)).map(PodSpec::of) else { return };
    let terms =
        spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution().node_selector_terms();
    for label in LABELS.into_iter().filter(|_| spec.node_name().is_empty()) {
        let expressions = terms.iter().flat_map(|term| term.match_expressions()).filter(|one| one.key() == label);
        let required = expressions.filter_map(|one| match one.operator() {
            "Exists" => Some(VALUES[0]),
            "In" => VALUES.into_iter().find(|value| one.values().iter().any(|listed| listed == *value)),
            _ => None,
        });
        let value =
            spec["nodeSelector"][label].as_str().into_iter().chain(required).find(|value| VALUES.contains(value));
        keys.extend(value.map(|value| Key::new(label, value)));
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let actions = if key.namespace == CLASS {
        Vec::from_iter(create_class(view))
    } else {
        label_voters(view, &key.namespace, &key.name)
    };
    Plan { actions, wake_at: None }
}

fn create_class(view: &dyn View) -> Option<Action> {
    let object = json!({
        "metadata": { "name": CLASS }, "provisioner": LOCAL, "reclaimPolicy": "Delete", "volumeBindingMode": "WaitForFirstConsumer",
    });
    view.storage_classes().get("", CLASS).is_none().then_some(Action::Create {
        kind: &STORAGE_CLASS,
        namespace: String::new(),
        object,
    })
}

/// Once any node has the label, the administrator decides which nodes do.
fn label_voters(view: &dyn View, label: &str, value: &str) -> Vec<Action> {
    if view.nodes().list("").any(|node| meta::label(&node, label).is_some()) {
        return Vec::new();
    }
    let voters = view.cluster().members.iter().filter(|member| view.cluster().voters.contains(&member.id));
    let patch = |node: &Node| Action::Patch {
        target: Target::of(&NODE, node),
        part: "",
        patch: Patch::Merge(json!({ "metadata": { "labels": { label: value } } })),
        only: Preconditions::uid(node),
    };
    voters.filter_map(|voter| view.nodes().get("", &voter.name)).map(|node| patch(&node)).collect()
}

#[cfg(test)]
mod tests {
    use api_json::Value;

    use super::*;
    use crate::view::Member;
    use crate::world::World;

    #[test]
    fn creates_the_class_for_its_first_claim() {
        let keys = |class: &str| {
            let claim = json!({ "spec": { "storageClassName": class } });
            World::keys(&CONTROLLER, &PERSISTENT_VOLUME_CLAIM, "d", "a", None, Some(claim))
        };
        assert_eq!(keys("local"), []);
        assert_eq!(World::default().planned(&CONTROLLER, &keys(CLASS)[0]).len(), 1);
        let installed =
            World::default().with(&STORAGE_CLASS, "", CLASS, json!({ "provisioner": "rancher.io/local-path" }));
        assert_eq!(installed.planned(&CONTROLLER, &keys(CLASS)[0]), [""; 0]);
    }

    #[test]
    fn labels_voters_when_a_pod_requires_the_label_and_no_node_has_it() {
        let keys = |spec: Value| World::keys(&CONTROLLER, &POD, "d", "a", None, Some(json!({ "spec": spec })));
        let affinity = |operator: &str| {
            let terms =
                json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": LABELS[0], "operator": operator }] }] });
            keys(json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } }))
        };
        assert_eq!((affinity("Exists"), affinity("DoesNotExist")), (vec![Key::new(LABELS[0], "true")], vec![]));
        assert_eq!(keys(json!({ "tolerations": [{ "key": LABELS[0] }] })), []);
        let key = keys(json!({ "nodeSelector": { LABELS[0]: "" } })).remove(0);
        let world = |labels: Value| {
            let member =
                |name: &str| Member { id: name.into(), name: name.into(), api_addresses: Vec::new(), outage: None };
            let world =
                World::default().member(member("a")).member(member("b")).voters(&["a"]).with(&NODE, "", "a", json!({}));
            world.with(&NODE, "", "b", json!({ "metadata": { "labels": labels } })).planned(&CONTROLLER, &key)
        };
        let [patch] = &world(json!({}))[..] else { panic!("expected one action") };
        assert!(
            patch.ends_with(r#"a {"metadata":{"labels":{"node-role.kubernetes.io/control-plane":""}}}"#),
            "{patch}"
        );
        assert_eq!(world(json!({ LABELS[0]: "true" })), [""; 0]);
    }
}
