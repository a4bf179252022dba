//! Creates ResourceClaims from templates, removes finished pods from their reservations, and deallocates unused claims.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.
//!
//! A key's prefix says whether it is a pod or a claim. A deallocated claim keeps its finalizer until it is deleted.
//! Removing it earlier could race with the scheduler and leave the next allocation unprotected.

use api::kinds::pod::{POD, is_terminal};
use api::kinds::resource_claim::{FINALIZER, POD_CLAIM_NAME, RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE, claim_of_pod};
use api::meta;
use api_json::{Value, json};
use api_views::{Pod, PodResourceClaim, ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::{
    PendingEvent, controlled, fresh_name_from, is_controlled_by, owner_reference, strip_generated_suffix,
};
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The ResourceClaim controller.
pub const CONTROLLER: Controller = Controller {
    name: "resource-claim-controller",
    account: "resource-claim-controller",
    watches: &[
        Watch { kinds: Kinds::One(&POD), keys: of_pods },
        Watch { kinds: Kinds::One(&RESOURCE_CLAIM), keys: of_claims },
        Watch { kinds: Kinds::One(&RESOURCE_CLAIM_TEMPLATE), keys: of_templates },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The key prefix for pods.
const PODS: &str = "pods/";

/// The key prefix for claims.
const CLAIMS: &str = "resourceclaims/";

/// The maximum length of a generated claim name before its suffix.
const STEM_BYTES: usize = 57;

fn key(namespace: &str, prefix: &str, name: &str) -> Key {
    Key::new(namespace, format!("{prefix}{name}"))
}

/// Enqueues a running pod, or the claims of a finished or deleted one.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(pod) = change.after_as::<Pod>().or_else(|| change.before_as::<Pod>()) else { return };
    let requested = pod.spec().resource_claims();
    if requested.is_empty() && pod.status().extended_resource_claim_status_opt().is_none() {
        return;
    }

    if change.removed() || is_done(&pod) {
        let extended = pod.status().extended_resource_claim_status().resource_claim_name_opt();
        let claims =
            requested.iter().filter_map(|reference| claim_of_pod(pod.as_value(), reference.as_value())).chain(extended);
        keys.extend(claims.map(|claim| key(change.namespace(), CLAIMS, claim)));
    } else {
        keys.push(key(change.namespace(), PODS, change.name()));
    }
}

/// Enqueues the claim and the pod that owns it.
fn of_claims(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(key(change.namespace(), CLAIMS, change.name()));

    let claim = change.after_as::<ResourceClaim>().or_else(|| change.before_as::<ResourceClaim>());
    let owner = claim.as_ref().and_then(|claim| claim.controller_ref()).filter(|owner| owner.kind() == "Pod");
    keys.extend(owner.map(|owner| key(change.namespace(), PODS, owner.name())));
}

/// Enqueues the pods that wait for the template.
fn of_templates(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        return;
    }

    let waits = |pod: &Pod| {
        let mut requested = pod.spec().resource_claims().iter();
        requested.any(|reference| {
            reference.resource_claim_template_name() == change.name()
                && claim_of_pod(pod.as_value(), reference.as_value()).is_none()
        })
    };
    let pods = change.list::<Pod>().into_iter().filter(waits);
    keys.extend(pods.map(|pod| key(change.namespace(), PODS, pod.name())));
}

/// Returns whether the pod is not running and never will be.
fn is_done(pod: &Pod) -> bool {
    is_terminal(pod.as_value()) || (pod.is_being_deleted() && pod.spec().node_name().is_empty())
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let actions = if let Some(name) = key.name.strip_prefix(PODS) {
        view.pods().get(&key.namespace, name).map(|pod| sync_pod(view, &pod))
    } else if let Some(name) = key.name.strip_prefix(CLAIMS) {
        view.resource_claims().get(&key.namespace, name).map(|claim| sync_claim(view, &claim))
    } else {
        None
    };
    Plan { actions: actions.unwrap_or_default(), wake_at: None }
}

/// Creates a pod's missing claims, records their names in its status, and reserves claims that no scheduler has
/// reserved.
fn sync_pod(view: &dyn View, pod: &Pod) -> Vec<Action> {
    if pod.is_being_deleted() || is_done(pod) {
        return Vec::new();
    }

    let generated = controlled::<ResourceClaim>(view, pod.as_value());
    let mut actions = Vec::new();
    let mut statuses = pod.status().resource_claim_statuses().to_vec();
    for (index, requested) in pod.spec().resource_claims().iter().enumerate() {
        let existing = claim_of_pod(pod.as_value(), requested.as_value())
            .and_then(|name| view.resource_claims().get(pod.namespace(), name));
        let is_generated = existing.as_ref().is_some_and(|claim| is_controlled_by(claim.as_value(), pod.as_value()));
        if requested.resource_claim_template_name().is_empty() || is_generated {
            actions.extend(existing.and_then(|claim| reserve(pod, &claim)));
            continue;
        }

        let name = requested.name();
        match generated.iter().find(|claim| claim.annotation(POD_CLAIM_NAME) == Some(name)) {
            Some(claim) => {
                statuses.retain(|status| status.name() != name);
                statuses.push(json!({ "name": name, "resourceClaimName": claim.name() }).into());
            }
            None => actions.extend(create(view, pod, requested, index)),
        }
    }

    if statuses != pod.status().resource_claim_statuses() {
        let change = Patch::Merge(json!({ "status": { "resourceClaimStatuses": statuses } }));
        let only = Preconditions::uid(pod.as_value());
        actions.push(Action::Patch { target: Target::of(&POD, pod.as_value()), part: "status", patch: change, only });
    }
    actions
}

/// Reserves an allocated claim for a pod that was bound without the scheduler.
fn reserve(pod: &Pod, claim: &ResourceClaim) -> Option<Action> {
    if claim.status().allocation_opt().is_none() || pod.spec().node_name().is_empty() {
        return None;
    }

    let reserved = claim.status().reserved_for();
    if reserved.iter().any(|consumer| consumer.uid() == pod.uid()) {
        return None;
    }

    let added = json!({ "resource": "pods", "name": pod.name(), "uid": pod.uid() });
    let consumers: Vec<Value> = reserved.iter().map(|consumer| consumer.to_value()).chain([added]).collect();
    Some(patch_status(claim, json!({ "reservedFor": consumers })))
}

fn patch_status(claim: &ResourceClaim, change: Value) -> Action {
    let patch = Patch::Merge(json!({ "status": change }));
    let only = Preconditions::unchanged(claim.as_value());
    Action::Patch { target: Target::of(&RESOURCE_CLAIM, claim.as_value()), part: "status", patch, only }
}

/// Creates the claim that a pod requests from a template, or reports that the template is missing. `index` is the
/// request's position in the pod, and makes the generated name unique.
fn create(view: &dyn View, pod: &Pod, requested: &PodResourceClaim, index: usize) -> Vec<Action> {
    let name = requested.name();
    let template = requested.resource_claim_template_name();
    let failure_event = |why: String| {
        let message = format!("PodResourceClaim {name}: {why}");
        PendingEvent::warning("FailedResourceClaimCreation", message).record(pod, "resource_claim")
    };

    let namespace = pod.namespace();
    let Some(stored) = view.get(&RESOURCE_CLAIM_TEMPLATE, namespace, template) else {
        let why = format!(
            "resource claim template {template:?}: resourceclaimtemplate.resource.k8s.io {template:?} not found"
        );
        return vec![failure_event(why)];
    };

    let template = ResourceClaimTemplate::of(&stored).spec();
    let mut object = json!({ "spec": template.spec() });
    for field in ["labels", "annotations"] {
        if let Some(value) = template.metadata().as_value().get(field) {
            object["metadata"][field] = value.clone();
        }
    }

    let metadata = &mut object["metadata"];
    metadata["name"] = fresh_name_from(view, &RESOURCE_CLAIM, pod.as_value(), &stem(pod.name(), name), index).into();
    metadata["annotations"][POD_CLAIM_NAME] = name.into();
    metadata["ownerReferences"] = json!([owner_reference(pod.as_value())]);

    let failed = view
        .failure()
        .map(|why| failure_event(format!("create ResourceClaim: {}", strip_generated_suffix(why, pod.as_value()))));
    let create = Action::Create { kind: RESOURCE_CLAIM.clone(), namespace: namespace.to_owned(), object };
    failed.into_iter().chain([create]).collect()
}

/// Returns the prefix of a claim's name. If it is too long, both parts are truncated proportionally.
fn stem(pod: &str, claim: &str) -> String {
    let whole = format!("{pod}-{claim}-");
    let part = |name: &str| name[..name.len() * STEM_BYTES / whole.len()].to_owned();
    if whole.len() <= STEM_BYTES { whole } else { format!("{}-{}", part(pod), part(claim)) }
}

/// Removes finished pods from a claim's reservations, and deallocates the claim once it has none.
fn sync_claim(view: &dyn View, claim: &ResourceClaim) -> Vec<Action> {
    let reserved = claim.status().reserved_for();
    let consumers: Vec<_> = reserved.iter().filter(|consumer| is_active(view, claim.namespace(), consumer)).collect();
    if consumers.is_empty() && !reserved.is_empty() {
        return vec![deallocate(claim)];
    }
    if consumers.len() < reserved.len() {
        return vec![patch_status(claim, json!({ "reservedFor": consumers }))];
    }
    if !consumers.is_empty() {
        return Vec::new();
    }

    if !claim.is_being_deleted() {
        return abandon(view, claim).into_iter().collect();
    }
    if !meta::finalizers(claim.as_value()).any(|finalizer| finalizer == FINALIZER) {
        return Vec::new();
    }
    if claim.status().allocation_opt().is_some() {
        return vec![deallocate(claim)];
    }

    let others: Vec<&str> = meta::finalizers(claim.as_value()).filter(|finalizer| *finalizer != FINALIZER).collect();
    let patch = Patch::Merge(json!({ "metadata": { "finalizers": others } }));
    let only = Preconditions::unchanged(claim.as_value());
    vec![Action::Patch { target: Target::of(&RESOURCE_CLAIM, claim.as_value()), part: "", patch, only }]
}

/// Returns whether a consumer may still use a claim. Only pods can be checked.
fn is_active(view: &dyn View, namespace: &str, consumer: &ResourceClaimConsumerReference) -> bool {
    if !consumer.api_group().is_empty() || consumer.resource() != "pods" {
        return true;
    }
    view.pods().get(namespace, consumer.name()).is_some_and(|pod| pod.uid() == consumer.uid() && !is_done(&pod))
}

fn deallocate(claim: &ResourceClaim) -> Action {
    patch_status(claim, json!({ "allocation": null, "reservedFor": null, "devices": null }))
}

/// Deletes a generated claim whose pod still exists but no longer needs it.
fn abandon(view: &dyn View, claim: &ResourceClaim) -> Option<Action> {
    let owner = claim.controller_ref().filter(|owner| owner.kind() == "Pod")?;
    let pod = view.pods().get(claim.namespace(), owner.name())?;
    if pod.uid() == owner.uid() && !is_done(&pod) {
        return None;
    }
    Some(Action::delete(&RESOURCE_CLAIM, claim.as_value()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    fn pod(status: Value) -> Value {
        let claims = json!([
            { "name": "gpu", "resourceClaimTemplateName": "t" },
            { "name": "nic", "resourceClaimName": "shared" },
        ]);
        json!({ "spec": { "resourceClaims": claims }, "status": status })
    }

    fn template() -> Value {
        let spec = json!({ "devices": { "requests": [{ "name": "a" }] } });
        json!({ "spec": { "metadata": { "labels": { "a": "b" } }, "spec": spec } })
    }

    fn check(world: &World, key: &str, expect: &[&str]) {
        let actual = world.planned(&CONTROLLER, &Key::new("n", key));
        assert_eq!(actual.len(), expect.len(), "{actual:?}");
        actual
            .iter()
            .zip(expect)
            .for_each(|(actual, part)| assert!(actual.contains(part), "{actual} does not contain {part}"));
    }

    #[test]
    fn creates_claims_from_templates_and_records_names() {
        let world = || World::default().with(&POD, "n", "p", pod(json!({})));
        check(
            &world(),
            "pods/p",
            &[r#"event FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template "t""#],
        );
        let world = world().with(&RESOURCE_CLAIM_TEMPLATE, "n", "t", template());
        check(&world, "pods/p", &["create resourceclaims n/p-gpu-"]);
        let plan = world.plan(&CONTROLLER, &Key::new("n", "pods/p"));
        let [Action::Create { object, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!((meta::annotation(object, POD_CLAIM_NAME), meta::label(object, "a")), (Some("gpu"), Some("b")));
        assert_eq!(object["spec"]["devices"]["requests"][0]["name"], "a");
        let world = world.with(&RESOURCE_CLAIM, "n", "p-gpu-x", object.clone());
        check(&world, "pods/p", &[r#"[{"name":"gpu","resourceClaimName":"p-gpu-x"}]"#]);
        let recorded_status = json!({ "resourceClaimStatuses": [{ "name": "gpu", "resourceClaimName": "p-gpu-x" }] });
        check(&world.with(&POD, "n", "p", pod(recorded_status)), "pods/p", &[]);
    }

    #[test]
    fn deallocates_claim_after_last_pod() {
        let claim = |deleting: bool, reserved: &[&str]| {
            let reserved: Vec<Value> = reserved
                .iter()
                .map(|name| json!({ "resource": "pods", "name": name, "uid": format!("u-{name}") }))
                .collect();
            let mut claim = json!({ "metadata": { "finalizers": [FINALIZER] }, "status": { "allocation": {}, "reservedFor": reserved } });
            if deleting {
                meta::set_deletion_timestamp(&mut claim, "2026-01-01T00:00:00Z");
            }
            claim
        };
        let world = |claim: Value| {
            let phase = |phase: &str| json!({ "status": { "phase": phase } });
            let world =
                World::default().with(&POD, "n", "a", phase("Running")).with(&POD, "n", "b", phase("Succeeded"));
            world.with(&RESOURCE_CLAIM, "n", "c", claim)
        };
        let key = "resourceclaims/c";
        check(&world(claim(false, &["a"])), key, &[]);
        check(&world(claim(false, &["a", "b"])), key, &[r#"{"status":{"reservedFor":[{"name":"a""#]);
        check(&world(claim(false, &["b", "gone"])), key, &[r#""allocation":null"#]);
        check(&world(claim(false, &[])), key, &[]);
        check(&world(claim(true, &["a"])), key, &[]);
        check(&world(claim(true, &[])), key, &[r#""allocation":null"#]);
        let mut empty = claim(true, &[]);
        empty["status"] = json!({});
        check(&world(empty), key, &[r#"{"metadata":{"finalizers":[]}}"#]);
        let mut made = json!({});
        made["metadata"]["ownerReferences"] = json!([{ "kind": "Pod", "name": "b", "uid": "u-b", "controller": true }]);
        check(&world(made), key, &["delete resourceclaims n/c"]);
    }

    #[test]
    fn finished_pod_enqueues_claims() {
        let ended = || Some(pod(json!({ "phase": "Failed" })));
        let keys = |old, new| World::keys(&CONTROLLER, &POD, "n", "p", old, new);
        assert_eq!(keys(Some(pod(json!({}))), ended()), [Key::new("n", "resourceclaims/shared")]);
        assert_eq!(keys(None, Some(pod(json!({})))), [Key::new("n", "pods/p")]);
        assert_eq!(keys(Some(json!({})), None), []);
    }

    #[test]
    fn truncates_long_names_proportionally() {
        assert_eq!(stem("web", "gpu"), "web-gpu-");
        let long = stem(&"p".repeat(100), &"c".repeat(50));
        assert!(long.len() <= STEM_BYTES && long.contains("p-c"), "{long}");
    }
}
