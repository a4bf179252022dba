//! Removes the protection finalizers of PVCs, PersistentVolumes and VolumeAttributesClasses once they are no longer in
//! use.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#storage-object-in-use-protection>.
//!
//! The API server adds the finalizers on creation, and these controllers restore missing ones. Only scheduled pods
//! count as users, because an unscheduled pod cannot start with a terminating claim.

use api::kinds::Kind;
use api::kinds::persistent_volume::{self, PERSISTENT_VOLUME};
use api::kinds::persistent_volume_claim::{self, PERSISTENT_VOLUME_CLAIM};
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name};
use api::kinds::volume_attributes_class::{self, BY_ATTRIBUTES, VOLUME_ATTRIBUTES_CLASS, referenced_classes};
use api::meta;
use api_json::Value;
use api_views::{PersistentVolumeClaim, Pod, Volume};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::view::Object;
use crate::workload::{is_bound, is_controlled_by};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod unused;

pub use unused::UNUSED;

/// The PVC protection controller.
pub const CLAIMS: Controller = Controller {
    name: "persistentvolumeclaim-protection-controller",
    account: "pvc-protection-controller",
    watches: &[
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, _| claim(view, key),
};

/// The PersistentVolume protection controller.
pub const VOLUMES: Controller = Controller {
    name: "persistentvolume-protection-controller",
    account: "pv-protection-controller",
    watches: &[Watch { kinds: Kinds::One(&PERSISTENT_VOLUME), keys: change::itself }],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, _: Timestamp| volume(view, key),
};

/// The VolumeAttributesClass protection controller.
pub const ATTRIBUTES: Controller = Controller {
    name: "volumeattributesclass-protection-controller",
    account: "volumeattributesclass-protection-controller",
    watches: &[
        Watch { kinds: Kinds::One(&VOLUME_ATTRIBUTES_CLASS), keys: change::itself },
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: of_users },
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME), keys: of_users },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, _| attributes(view, key),
};

/// Enqueues the classes that a claim or volume no longer references.
fn of_users(change: &dyn Change, keys: &mut Vec<Key>) {
    let classes = |object: Option<Object>| object.map(|object| referenced_classes(&object)).unwrap_or_default();
    let before = classes(change.before());
    let after = classes(change.after());

    keys.extend(before.iter().filter(|name| !after.contains(name)).map(|name| Key::new("", name)));
}

/// Enqueues the claims of a pod that has shut down.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.after_as::<Pod>().is_some_and(|pod| !is_shut_down(&pod)) {
        return;
    }

    let Some(pod) = change.before_as::<Pod>().or_else(|| change.after_as::<Pod>()) else { return };
    let names = pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.as_value(), volume.as_value()));
    keys.extend(names.map(|name| Key::new(change.namespace(), name)));
}

fn claim(view: &dyn View, key: &Key) -> Plan {
    let Some(claim) = view.persistent_volume_claims().get(&key.namespace, &key.name) else { return Plan::default() };
    let is_used = || {
        let name = format!("{}/{}", key.namespace, key.name);
        view.pods().by_index(CLAIM_INDEX, &name).any(|pod| uses(&pod, &claim))
    };
    protect(&PERSISTENT_VOLUME_CLAIM, claim.as_value(), persistent_volume_claim::PROTECTION, is_used)
}

fn volume(view: &dyn View, key: &Key) -> Plan {
    let Some(volume) = view.persistent_volumes().get("", &key.name) else { return Plan::default() };
    let is_used = || volume.status().phase() == "Bound";
    protect(&PERSISTENT_VOLUME, volume.as_value(), persistent_volume::PROTECTION, is_used)
}

fn attributes(view: &dyn View, key: &Key) -> Plan {
    let Some(class) = view.get(&VOLUME_ATTRIBUTES_CLASS, "", &key.name) else { return Plan::default() };
    let is_used_by = |kind| view.by_index(kind, BY_ATTRIBUTES, &key.name).next().is_some();
    let is_used = || is_used_by(&PERSISTENT_VOLUME_CLAIM) || is_used_by(&PERSISTENT_VOLUME);
    protect(&VOLUME_ATTRIBUTES_CLASS, &class, volume_attributes_class::PROTECTION, is_used)
}

/// Returns whether a scheduled pod uses the claim. An ephemeral claim counts only if the pod owns it and has not shut
/// down.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let counts = |volume: &&Volume| {
        volume.ephemeral_opt().is_none() || (is_controlled_by(claim.as_value(), pod.as_value()) && !is_shut_down(pod))
    };
    let names_claim = |volume: &Volume| claim_name(pod.as_value(), volume.as_value()).as_deref() == Some(claim.name());
    is_bound(pod) && pod.spec().volumes().iter().filter(counts).any(names_claim)
}

/// Returns whether the kubelet has finished with the pod, or the pod was force-deleted.
fn is_shut_down(pod: &Pod) -> bool {
    let grace = pod.metadata().deletion_grace_period_seconds_opt();
    pod.is_being_deleted() && grace == Some(0)
}

/// Adds the finalizer to a live object, and removes it from an unused terminating one.
fn protect(kind: &Kind, object: &Value, finalizer: &str, is_used: impl FnOnce() -> bool) -> Plan {
    let is_protected = meta::finalizers(object).any(|name| name == finalizer);
    let needs_change = if meta::is_being_deleted(object) { is_protected && !is_used() } else { !is_protected };
    if !needs_change {
        return Plan::default();
    }

    let mut finalizers: Vec<Value> =
        meta::finalizers(object).filter(|name| *name != finalizer).map(Value::from).collect();
    if !is_protected {
        finalizers.push(finalizer.into());
    }

    let mut new = object.clone();
    meta::set(&mut new, "finalizers", (!finalizers.is_empty()).then(|| finalizers.into()));
    Plan { actions: vec![Action::Update { kind: kind.clone(), part: "", object: new }], wake_at: None }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::world::World;

    fn object(finalizers: &[&str], terminating: bool, phase: &str) -> Value {
        let mut object = json!({ "metadata": { "finalizers": finalizers }, "status": { "phase": phase } });
        if terminating {
            meta::set_deletion_timestamp(&mut object, "2026-01-01T00:00:00Z");
        }
        object
    }

    fn pod(node: &str, volume: Value, more: Value) -> Value {
        let mut pod = json!({ "spec": { "nodeName": node, "volumes": [volume] } });
        api::patch::merge(&mut pod, more.to_string().as_bytes()).unwrap();
        pod
    }

    const OWN: &str = persistent_volume_claim::PROTECTION;

    fn check(claim: Value, pod: Option<Value>, expect: Option<&[&str]>) {
        let mut world = World::default().with(&PERSISTENT_VOLUME_CLAIM, "n", "p-v", claim);
        if let Some(pod) = pod {
            world = world.with(&POD, "n", "p", pod);
        }
        let plan = world.plan(&CLAIMS, &Key::new("n", "p-v"));
        let left = plan.actions.iter().map(|action| match action {
            Action::Update { object, part: "", .. } => meta::finalizers(object).map(str::to_owned).collect::<Vec<_>>(),
            other => panic!("{other:?}"),
        });
        assert_eq!(left.collect::<Vec<_>>(), expect.into_iter().collect::<Vec<_>>());
    }

    #[test]
    fn protects_claim_used_by_pod() {
        let named = || json!({ "name": "v", "persistentVolumeClaim": { "claimName": "p-v" } });
        let made = || json!({ "name": "v", "ephemeral": { "volumeClaimTemplate": {} } });
        let terminating = || object(&[OWN, "x"], true, "Bound");
        let its = || {
            let mut claim = terminating();
            claim["metadata"]["ownerReferences"] = json!([{ "uid": "u-p", "controller": true }]);
            claim
        };
        let off =
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0 } });
        let freed: Option<&[&str]> = Some(&["x"]);
        check(object(&[OWN], false, "Bound"), None, None);
        check(object(&[], false, "Bound"), None, Some(&[OWN]));
        check(terminating(), None, freed);
        check(object(&["x"], true, "Bound"), None, None);
        check(terminating(), Some(pod("n1", named(), json!({}))), None);
        check(terminating(), Some(pod("n1", named(), json!({ "status": { "phase": "Succeeded" } }))), None);
        check(terminating(), Some(pod("n1", named(), off.clone())), None);
        check(terminating(), Some(pod("", named(), json!({}))), freed);
        check(terminating(), Some(pod("n1", json!({ "name": "v", "emptyDir": {} }), json!({}))), freed);
        check(its(), Some(pod("n1", made(), json!({}))), None);
        check(its(), Some(pod("n1", made(), off)), freed);
        check(terminating(), Some(pod("n1", made(), json!({}))), freed);
    }

    #[test]
    fn protects_bound_volume() {
        let check = |volume: Value, expect: &[&str]| {
            let world = World::default().with(&PERSISTENT_VOLUME, "", "v", volume);
            assert_eq!(world.planned(&VOLUMES, &Key::new("", "v")), expect);
        };
        let own = [persistent_volume::PROTECTION];
        check(object(&own, true, "Bound"), &[]);
        check(object(&own, true, "Released"), &["update persistentvolumes v"]);
        check(object(&own, false, "Available"), &[]);
        check(object(&[], false, "Available"), &["update persistentvolumes v"]);
        check(object(&[], true, "Available"), &[]);
    }

    #[test]
    fn protects_referenced_attributes_class() {
        let own = [volume_attributes_class::PROTECTION];
        let check = |kind, user: Value, expect: &[&str]| {
            let world = World::default().with(&VOLUME_ATTRIBUTES_CLASS, "", "a", object(&own, true, ""));
            assert_eq!(world.with(kind, "n", "x", user).planned(&ATTRIBUTES, &Key::new("", "a")), expect);
        };
        let freed = ["update volumeattributesclasses a"];
        let is = json!({ "volumeAttributesClassName": "a" });
        let was = json!({ "volumeAttributesClassName": "b" });
        check(&PERSISTENT_VOLUME, json!({ "spec": is }), &[]);
        check(&PERSISTENT_VOLUME, json!({ "spec": was }), &freed);
        check(&PERSISTENT_VOLUME_CLAIM, json!({ "spec": is }), &[]);
        let status = json!({ "currentVolumeAttributesClassName": "a" });
        check(&PERSISTENT_VOLUME_CLAIM, json!({ "spec": was, "status": status }), &[]);
        let status = json!({ "modifyVolumeStatus": { "targetVolumeAttributesClassName": "a" } });
        check(&PERSISTENT_VOLUME_CLAIM, json!({ "spec": was, "status": status }), &[]);
        let user = |name: &str| Some(json!({ "spec": { "volumeAttributesClassName": name } }));
        let woken = World::keys(&ATTRIBUTES, &PERSISTENT_VOLUME, "", "v", user("a"), user("b"));
        assert_eq!(woken, [Key::new("", "a")]);
    }

    #[test]
    fn pod_deletion_enqueues_claims() {
        let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c" } });
        let pod = || Some(pod("n1", volume.clone(), json!({})));
        assert_eq!(World::keys(&CLAIMS, &POD, "n", "p", pod(), None), [Key::new("n", "c")]);
        assert_eq!(World::keys(&CLAIMS, &POD, "n", "p", pod(), pod()), []);
    }
}
