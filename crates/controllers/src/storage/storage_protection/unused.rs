//! Maintains the condition `Unused` of bound PVCs. Its `lastTransitionTime` shows how long no pod has needed the claim.

use api::condition;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name, is_terminal};
use api_json::json;
use api_views::{PersistentVolumeClaim, Pod, Volume};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::is_controlled_by;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The part of upstream's PVC protection controller that writes the condition.
pub const UNUSED: Controller = Controller {
    name: "persistentvolumeclaim-unused-controller",
    account: "pvc-unused-controller",
    watches: &[
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const CONDITION: &str = "Unused";

/// Enqueues the claims of a pod that was created, has finished or was removed.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let active = |pod: Option<Pod>| pod.filter(|pod| !is_terminal(pod.as_value()));
    let Some(pod) = active(change.before_as()).xor(active(change.after_as())) else { return };

    let names = pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.as_value(), volume.as_value()));
    keys.extend(names.map(|name| Key::new(change.namespace(), name)));
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    // A leader of the previous release would not maintain the condition, and an outdated one could get data deleted.
    if !view.catalog().has_additions() {
        return Plan::default();
    }

    let Some(claim) = view.persistent_volume_claims().get(&key.namespace, &key.name) else { return Plan::default() };
    // A write to a pending claim would conflict with its binding.
    if claim.is_being_deleted() || claim.status().phase() != "Bound" {
        return Plan::default();
    }

    let name = format!("{}/{}", key.namespace, key.name);
    let is_used = view.pods().by_index(CLAIM_INDEX, &name).any(|pod| needs(&pod, &claim));
    let (status, reason, message) = if is_used {
        ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC")
    };
    if claim.condition(CONDITION).is_some_and(|condition| condition.status() == status) {
        return Plan::default();
    }

    let condition = json!({ "type": CONDITION, "status": status, "reason": reason, "message": message });
    let mut object = claim.to_value();
    condition::set_in(&mut object, condition, now);
    Plan {
        actions: vec![Action::Update { kind: PERSISTENT_VOLUME_CLAIM.clone(), part: "status", object }],
        wake_at: None,
    }
}

/// Returns whether a pod needs the claim. Unlike for deletion, an unscheduled pod counts and a finished one does not.
fn needs(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let refers_to_claim = |volume: &Volume| {
        claim_name(pod.as_value(), volume.as_value()).as_deref() == Some(claim.name())
            && (volume.ephemeral_opt().is_none() || is_controlled_by(claim.as_value(), pod.as_value()))
    };
    !is_terminal(pod.as_value()) && pod.spec().volumes().iter().any(refers_to_claim)
}

#[cfg(test)]
mod tests {
    use api_json::Value;

    use super::*;
    use crate::world::World;

    fn pod(phase: &str) -> Value {
        let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "p-v" } });
        json!({ "spec": { "volumes": [volume] }, "status": { "phase": phase } })
    }

    /// Reconciles the claim, and returns its condition as `status reason time`.
    fn report(world: &mut World) -> Option<String> {
        world.step(&UNUSED, &Key::new("n", "p-v"));
        let claim = PersistentVolumeClaim::from(world.object(&PERSISTENT_VOLUME_CLAIM, "n", "p-v"));
        let condition = claim.condition(CONDITION)?;
        Some(format!("{} {} {}", condition.status(), condition.reason(), condition.last_transition_time()))
    }

    #[test]
    fn bound_claim_is_unused_without_an_active_pod() {
        let claim = |phase: &str, metadata: Value| json!({ "metadata": metadata, "status": { "phase": phase } });
        let bound = || claim("Bound", json!({}));
        let owned = claim("Bound", json!({ "ownerReferences": [{ "uid": "u-p", "controller": true }] }));
        let ephemeral = || json!({ "spec": { "volumes": [{ "name": "v", "ephemeral": {} }] } });
        let used = Some("False PodUsingPVC 1970-01-01T00:00:00Z");
        let unused = Some("True NoPodsUsingPVC 1970-01-01T00:00:00Z");
        let cases = [
            (bound(), json!({}), unused),
            (bound(), pod("Pending"), used),
            (bound(), pod("Running"), used),
            (bound(), pod("Succeeded"), unused),
            (bound(), pod("Failed"), unused),
            (bound(), ephemeral(), unused),
            (owned, ephemeral(), used),
            (claim("Pending", json!({})), pod("Pending"), None),
            (claim("Bound", json!({ "deletionTimestamp": "1970-01-01T00:00:00Z" })), json!({}), None),
        ];

        for (claim, pod, expected) in cases {
            let case = format!("{claim} with {pod}");
            let mut world =
                World::default().with(&PERSISTENT_VOLUME_CLAIM, "n", "p-v", claim).with(&POD, "n", "p", pod);
            assert_eq!(report(&mut world).as_deref(), expected, "{case}");
        }
    }

    #[test]
    fn time_is_that_of_the_last_transition() {
        let claim = json!({ "status": { "phase": "Bound", "conditions": [{ "type": "Resizing", "status": "True" }] } });
        let mut world =
            World::default().with(&PERSISTENT_VOLUME_CLAIM, "n", "p-v", claim).with(&POD, "n", "p", pod("Running"));
        report(&mut world);

        let mut world = world.without(&POD, "n", "p").at(5);
        assert_eq!(report(&mut world).unwrap(), "True NoPodsUsingPVC 1970-01-01T00:00:05Z");
        assert!(condition::holds(&world.object(&PERSISTENT_VOLUME_CLAIM, "n", "p-v"), "Resizing"));
        assert_eq!(world.at(9).planned(&UNUSED, &Key::new("n", "p-v")), [""; 0]);
    }

    #[test]
    fn pod_enqueues_its_claims_when_it_starts_or_stops_needing_them() {
        let cases = [
            (None, Some("Pending"), 1),
            (Some("Pending"), Some("Running"), 0),
            (Some("Running"), Some("Failed"), 1),
            (Some("Running"), None, 1),
            (Some("Failed"), None, 0),
        ];

        for (before, after, expected) in cases {
            let keys = World::keys(&UNUSED, &POD, "n", "p", before.map(pod), after.map(pod));
            assert_eq!(keys, vec![Key::new("n", "p-v"); expected], "{before:?} to {after:?}");
        }
    }
}
