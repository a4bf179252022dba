//! Validation of StatefulSets and their updates, with upstream's field paths and messages.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/>.

use std::borrow::Cow;
use std::collections::BTreeSet;

use api_json::{Value, json};

use super::super::persistent_volume_claim;
use super::super::read::{items, text};
use super::super::workload::{self, SPEC, SelectorMessages, not_negative};
use crate::field::Errors;
use crate::{meta, names};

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
    validate_policy(object, errors);
    validate_strategy(object, errors);
    validate_claims(object, errors);
    not_negative(object, &SPEC, "replicas", errors);
    not_negative(object, &SPEC, "minReadySeconds", errors);
    not_negative(object, &SPEC.child("ordinals"), "start", errors);
    validate_service_name(object, errors);
    workload::validate_pods(&with_claims(object), &SELECTOR_MESSAGES, errors);
}

fn validate_policy(object: &Value, errors: &mut Errors) {
    let at = SPEC.child("podManagementPolicy");
    match text(object, "/spec/podManagementPolicy") {
        "" => errors.required(&at, ""),
        known if POLICIES.contains(&known) => {}
        other => errors.invalid(&at, other, "must be 'OrderedReady' or 'Parallel'"),
    }
}

fn validate_strategy(object: &Value, errors: &mut Errors) {
    let at = SPEC.child("updateStrategy");
    let empty = json!({});
    let strategy = object.pointer("/spec/updateStrategy").unwrap_or(&empty);
    match (text(strategy, "/type"), strategy.get("rollingUpdate").filter(|rolling| rolling.is_object())) {
        ("", _) => errors.required(&at, ""),
        ("OnDelete", Some(rolling)) => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            errors.invalid(&at.child("rollingUpdate"), rolling.clone(), why);
        }
        ("RollingUpdate", Some(_)) => not_negative(object, &at.child("rollingUpdate"), "partition", errors),
        ("OnDelete" | "RollingUpdate", None) => {}
        _ => errors.invalid(&at, strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'"),
    }
}

fn validate_claims(object: &Value, errors: &mut Errors) {
    let at = SPEC.child("persistentVolumeClaimRetentionPolicy");
    for field in ["whenDeleted", "whenScaled"] {
        let configured = object.pointer(&format!("/{at}/{field}").replace('.', "/")).and_then(Value::as_str);
        if let Some(value) = configured.filter(|value| !RETENTION.contains(value)) {
            errors.not_supported(&at.child(field), value, RETENTION);
        }
    }

    let at = SPEC.child("volumeClaimTemplates");
    for (index, claim) in items(object, "/spec/volumeClaimTemplates").iter().enumerate() {
        let at = at.index(index);
        let empty = json!({});
        persistent_volume_claim::validate_spec(claim.get("spec").unwrap_or(&empty), &at.child("spec"), errors);
    }
}

/// The name must be a DNS label, because it is the pods' subdomain.
fn validate_service_name(object: &Value, errors: &mut Errors) {
    let name = text(object, "/spec/serviceName");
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
    let claims = items(object, "/spec/volumeClaimTemplates");
    let is_set = |field: &str| object["spec"]["template"]["spec"].get(field).is_some();
    if claims.is_empty() && !REPLACED.into_iter().any(is_set) {
        return Cow::Borrowed(object);
    }

    let names: BTreeSet<&str> = claims.iter().map(meta::name).collect();
    let named = |volume: &Value| names.contains(text(volume, "/name"));
    let declared = items(object, "/spec/template/spec/volumes").iter().filter(|volume| !named(volume)).cloned();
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
