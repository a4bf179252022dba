//! Validation of StatefulSets and their updates, with upstream's field paths and messages.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/>.

use std::borrow::Cow;
use std::collections::BTreeSet;

use api_json::{Value, json};
use api_views::{StatefulSet, StatefulSetSpec, StatefulSetUpdateStrategy, Volume};

use super::super::workload::{self, NOT_NEGATIVE, SPEC, SelectorMessages, not_negative, percent};
use super::super::{persistent_volume_claim, pod};
use crate::field::Errors;
use crate::names;

const SELECTOR_MESSAGES: SelectorMessages = SelectorMessages {
    required: true,
    empty: "empty selector is invalid for statefulset",
    invalid: Some(""),
    kind: super::KIND,
};

const POLICIES: &[&str] = &["OrderedReady", "Parallel"];

const RETENTION: &[&str] = &["Retain", "Delete"];

/// The mutable fields of the spec.
const MUTABLE: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

pub(super) fn whole(object: &Value, errors: &mut Errors) {
    let spec = StatefulSet::of(object).spec();
    validate_policy(spec.pod_management_policy(), errors);
    validate_strategy(spec.update_strategy(), errors);
    validate_claims(spec, errors);
    not_negative(object, &SPEC, "replicas", errors);
    not_negative(object, &SPEC, "minReadySeconds", errors);
    not_negative(object, &SPEC.child("ordinals"), "start", errors);
    validate_service_name(spec.service_name(), errors);
    workload::validate_pods(&with_claims(object), &SELECTOR_MESSAGES, errors);
}

pub(super) fn ratcheted(object: &Value, errors: &mut Errors) {
    pod::template::validate_ratcheted(object, errors);

    let strategy = StatefulSet::of(object).spec().update_strategy();
    if let ("RollingUpdate", Some(limit)) = (strategy.type_(), strategy.rolling_update().max_unavailable_opt()) {
        validate_max_unavailable(limit, errors);
    }
}

fn validate_max_unavailable(limit: &Value, errors: &mut Errors) {
    let strategy = SPEC.child("updateStrategy");
    let rolling = strategy.child("rollingUpdate");
    let at = rolling.child("maxUnavailable");

    percent::validate(limit, &at, errors);
    if percent::plain(limit) == 0 {
        errors.invalid(&at, limit.clone(), "cannot be 0");
    }
    percent::validate_at_most_100(limit, &at, errors);
}

fn validate_policy(policy: &str, errors: &mut Errors) {
    let at = SPEC.child("podManagementPolicy");
    match policy {
        "" => errors.required(&at, ""),
        known if POLICIES.contains(&known) => {}
        other => errors.invalid(&at, other, "must be 'OrderedReady' or 'Parallel'"),
    }
}

fn validate_strategy(strategy: &StatefulSetUpdateStrategy, errors: &mut Errors) {
    let at = SPEC.child("updateStrategy");
    match (strategy.type_(), strategy.rolling_update_opt()) {
        ("", _) => errors.required(&at, ""),
        ("OnDelete", Some(rolling)) => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid(&at.child("rollingUpdate"), rolling.to_value(), why);
        }
        ("RollingUpdate", Some(rolling)) if rolling.partition() < 0 => {
            errors.invalid(&at.child("rollingUpdate").child("partition"), rolling.partition(), NOT_NEGATIVE);
        }
        ("OnDelete" | "RollingUpdate", _) => {}
        _ => errors.invalid(&at, strategy.to_value(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

fn validate_claims(spec: &StatefulSetSpec, errors: &mut Errors) {
    let at = SPEC.child("persistentVolumeClaimRetentionPolicy");
    let policy = spec.persistent_volume_claim_retention_policy();
    for (field, configured) in [("whenDeleted", policy.when_deleted_opt()), ("whenScaled", policy.when_scaled_opt())] {
        if let Some(value) = configured.filter(|value| !RETENTION.contains(value)) {
            errors.not_supported(&at.child(field), value, RETENTION);
        }
    }

    let at = SPEC.child("volumeClaimTemplates");
    for (index, claim) in spec.volume_claim_templates().iter().enumerate() {
        persistent_volume_claim::validate_spec(claim.spec().as_value(), &at.index(index).child("spec"), errors);
    }
}

/// The name must be a DNS label, because it is the pods' subdomain.
fn validate_service_name(name: &str, errors: &mut Errors) {
    if !name.is_empty() {
        let at = SPEC.child("serviceName");
        for why in names::dns1123_label(name) {
            errors.invalid(&at, name, why);
        }
    }
}

/// Returns the object with the template that its pods will have: a volume for each claim template, so that mounts of
/// them are valid, and without the hostname and subdomain, which the controller replaces.
fn with_claims(object: &Value) -> Cow<'_, Value> {
    const REPLACED: [&str; 2] = ["hostname", "subdomain"];
    let spec = StatefulSet::of(object).spec();
    let claims = spec.volume_claim_templates();
    let pod = spec.template().spec();
    if claims.is_empty() && pod.hostname_opt().is_none() && pod.subdomain_opt().is_none() {
        return Cow::Borrowed(object);
    }

    let names: BTreeSet<&str> = claims.iter().map(|claim| claim.metadata().name()).collect();
    let declared = pod.volumes().iter().filter(|volume| !names.contains(volume.name())).map(Volume::to_value);
    let claimed = names.iter().map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
    let volumes: Vec<Value> = declared.chain(claimed).collect();

    let mut completed = object.clone();
    if let Some(Value::Object(spec)) = completed.pointer_mut("/spec/template/spec") {
        spec.retain(|field, _| !REPLACED.contains(&field.as_str()));
        spec.insert("volumes", volumes.into());
    }
    Cow::Owned(completed)
}

pub(super) fn update(new: &Value, old: &Value, errors: &mut Errors) {
    const WHY: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', \
                       'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and \
                       'minReadySeconds' are forbidden";

    let immutable_part = |object: &Value| {
        let mut spec = object.get("spec").cloned().unwrap_or_default();
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|field, _| !MUTABLE.contains(&field.as_str()));
        }
        // Earlier releases stored whichever type the client gave a claim template.
        let claims = spec.get_mut("volumeClaimTemplates").and_then(Value::as_array_mut);
        for claim in claims.into_iter().flatten().filter_map(Value::as_object_mut) {
            claim.retain(|field, _| field != "apiVersion" && field != "kind");
        }
        spec
    };

    if immutable_part(new) != immutable_part(old) {
        errors.forbidden(&SPEC, WHY);
    }
}

pub(super) fn part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    if part != "status" {
        return update(new, old, errors);
    }

    const COUNTS: &[&str] = &[
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ];
    const ABOVE: &str = "cannot be greater than status.replicas";

    let limits = [
        ("readyReplicas", "replicas", ABOVE),
        ("currentReplicas", "replicas", ABOVE),
        ("updatedReplicas", "replicas", ABOVE),
        ("availableReplicas", "replicas", ABOVE),
        ("availableReplicas", "readyReplicas", "cannot be greater than status.readyReplicas"),
    ];
    workload::validate_counts(new, COUNTS, &limits, errors);
    workload::validate_collisions(new, old, errors);
}
