//! Creates the PVCs of generic ephemeral volumes. Each is named `<pod>-<volume>` and owned by the pod, so it is deleted
//! with the pod.
//! Spec: <https://kubernetes.io/docs/concepts/storage/ephemeral-volumes/#generic-ephemeral-volumes>.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{POD, claim_name};
use api_json::json;
use api_views::{PersistentVolumeClaim, Pod, Volume};
use jiff::{SignedDuration, Timestamp};

use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, is_controlled_by, owner_reference};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The ephemeral volume controller.
pub const CONTROLLER: Controller = Controller {
    name: "ephemeral-volume-controller",
    account: "ephemeral-volume-controller",
    watches: &[
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: of_claims },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The retry delay when an unrelated PVC has the name. No watch reports when the name becomes free.
const CONFLICT_RETRY_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// Enqueues only pods that may have an ephemeral volume, which few do.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.may_have("\"ephemeral\"") {
        change::itself(change, keys);
    }
}

/// Enqueues the owner pod of a deleted PVC.
fn of_claims(change: &dyn Change, keys: &mut Vec<Key>) {
    if !change.removed() {
        return;
    }

    let Some(claim) = change.before_as::<PersistentVolumeClaim>() else { return };
    let owner = claim.controller_ref().filter(|owner| owner.kind() == "Pod");
    keys.extend(owner.map(|owner| Key::new(change.namespace(), owner.name())));
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let pod = view.pods().get(&key.namespace, &key.name).filter(|pod| !pod.is_being_deleted());
    let Some(pod) = pod else { return Plan::default() };

    let mut plan = Plan::default();
    for volume in pod.spec().volumes().iter().filter(|volume| volume.ephemeral_opt().is_some()) {
        let Some(name) = claim_name(pod.as_value(), volume.as_value()) else { continue };
        match view.persistent_volume_claims().get(&key.namespace, &name) {
            Some(claim) if is_controlled_by(claim.as_value(), pod.as_value()) => {}
            Some(_) => {
                plan.actions.push(failed_binding(&pod, volume, &not_owner_message(&pod, &name)));
                plan.wake_at = now.checked_add(CONFLICT_RETRY_DELAY).ok();
            }
            None => {
                if let Some(error) = view.failure() {
                    plan.actions.push(failed_binding(&pod, volume, &format!("create PVC {name}: {error}")));
                }
                plan.actions.push(create(&pod, volume, name));
            }
        }
    }
    plan
}

fn not_owner_message(pod: &Pod, claim: &str) -> String {
    let namespace = pod.namespace();
    let name = pod.name();
    format!("PVC {namespace}/{claim} was not created for pod {namespace}/{name} (pod is not owner)")
}

fn failed_binding(pod: &Pod, volume: &Volume, why: &str) -> Action {
    let message = format!("ephemeral volume {}: {why}", volume.name());
    PendingEvent::warning("FailedBinding", message).record(pod, "ephemeral_volume")
}

fn create(pod: &Pod, volume: &Volume, name: String) -> Action {
    let template = volume.ephemeral().volume_claim_template();
    let mut metadata = json!({ "name": name, "ownerReferences": [owner_reference(pod.as_value())] });
    for field in ["labels", "annotations"] {
        if let Some(value) = template.metadata().as_value().get(field) {
            metadata[field] = value.clone();
        }
    }

    let object = json!({ "metadata": metadata, "spec": template.spec() });
    Action::Create { kind: PERSISTENT_VOLUME_CLAIM.clone(), namespace: pod.namespace().to_owned(), object }
}

#[cfg(test)]
mod tests {
    use api::meta;
    use api_json::Value;

    use super::*;
    use crate::world::{World, dying};

    fn world() -> World {
        let template = json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "accessModes": ["ReadWriteOnce"] } });
        let volumes = json!([
            { "name": "own", "ephemeral": { "volumeClaimTemplate": template } },
            { "name": "other", "emptyDir": {} },
        ]);
        World::default().with(&POD, "n", "p", json!({ "spec": { "volumes": volumes } }))
    }

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("n", "p")), expect);
    }

    #[test]
    fn enqueues_only_pods_with_ephemeral_volumes() {
        let woken = |pod: Value| World::keys(&CONTROLLER, &POD, "n", "p", None, Some(pod));
        assert_eq!(woken(Value::clone(&world().object(&POD, "n", "p"))), [Key::new("n", "p")]);
        assert_eq!(woken(json!({ "spec": { "volumes": [{ "name": "own", "emptyDir": {} }] } })), []);
    }

    #[test]
    fn creates_claims_owned_by_pod() {
        let create = "create persistentvolumeclaims n/p-own";
        check(&world(), &[create]);
        let plan = world().plan(&CONTROLLER, &Key::new("n", "p"));
        let [Action::Create { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!((meta::label(object, "a"), &object["spec"]["accessModes"][0]), (Some("b"), &json!("ReadWriteOnce")));
        let made = || Some(object.clone());
        assert_eq!(
            World::keys(&CONTROLLER, &PERSISTENT_VOLUME_CLAIM, "n", "p-own", made(), None),
            [Key::new("n", "p")]
        );
        check(&world().with(&PERSISTENT_VOLUME_CLAIM, "n", "p-own", object.clone()), &[]);
        check(&world().with(&POD, "n", "p", dying(&[])), &[]);
        check(
            &world().failed("exceeded quota"),
            &["event FailedBinding: ephemeral volume own: create PVC p-own: exceeded quota", create],
        );
        check(
            &world().with(&PERSISTENT_VOLUME_CLAIM, "n", "p-own", json!({})),
            &["event FailedBinding: ephemeral volume own: PVC n/p-own was not created for pod n/p (pod is not owner)"],
        );
    }
}
