//! ReplicaSet. Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/replica-set-v1/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::workload::{self, CONTAINERS, IMAGES, SELECTOR, SPEC, count, fill, not_negative, number, scale};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource,
    writable,
};
use crate::field::Errors;

/// ReplicaSet of apps/v1.
pub static REPLICA_SET: Kind = Kind::built_in(&BuiltIn {
    group: "apps",
    version: "v1",
    kind: "ReplicaSet",
    list_kind: "ReplicaSetList",
    plural: "replicasets",
    singular: "replicaset",
    short_names: &["rs"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: SUBRESOURCES,
    type_name: TYPE,
    storage: Some(Storage { prefix: "apps/replicasets", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[SelectableField {
        label: "status.replicas",
        stored: "status.replicas",
        pointers: &["/status/replicas"],
        default: "0",
    }],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update: workload::prepare_update,
        validate,
        validate_ratcheted: super::pod::template::validate_ratcheted,
        validated_parts: super::SPEC_AND_LABELS,
        validate_update: workload::validate_selector_unchanged,
        validate_subresource: Some(validate_part),
        warnings: workload::warnings,
        warns_on_update: Hooks::spec_changed,
        ..Hooks::NONE
    },
});

const TYPE: &str = "io.k8s.api.apps.v1.ReplicaSet";

const SUBRESOURCES: &[Subresource] = &[
    scale::subresource(workload::prepare_update),
    Subresource::status("ReplicaSet", TYPE, writable::STATUS_AND_METADATA),
];

/// The columns of ReplicaSets and ReplicationControllers.
pub(super) const COLUMNS: &[Column] = &[
    NAME,
    number("Desired", "The desired number of pods.", |object, _| count(object, "/spec/replicas").into()),
    number("Current", "The current number of pods.", |object, _| count(object, "/status/replicas").into()),
    number("Ready", "The number of ready pods.", |object, _| count(object, "/status/readyReplicas").into()),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

fn default(object: &mut Value) {
    fill(object, "replicas", 1);
    workload::default_template(object);
}

/// Starts with an empty status.
pub(super) fn prepare_create(object: &mut Value, _: &Ctx) {
    workload::prepare_create(object, json!({ "replicas": 0 }));
}

fn validate(object: &Value, errors: &mut Errors) {
    not_negative(object, &SPEC, "replicas", errors);
    not_negative(object, &SPEC, "minReadySeconds", errors);
    workload::validate_pods(object, &workload::REPLICATED, errors);
}

fn validate_part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    match part {
        "status" => validate_status(new, errors),
        _ => workload::validate_selector_unchanged(new, old, errors),
    }
}

/// Validates the status counters.
pub(super) fn validate_status(new: &Value, errors: &mut Errors) {
    const COUNTS: &[&str] = &[
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "terminatingReplicas",
        "observedGeneration",
    ];
    const ABOVE: &str = "cannot be greater than status.replicas";

    let limits = [
        ("fullyLabeledReplicas", "replicas", ABOVE),
        ("readyReplicas", "replicas", ABOVE),
        ("availableReplicas", "replicas", ABOVE),
        ("availableReplicas", "readyReplicas", "cannot be greater than readyReplicas"),
    ];
    workload::validate_counts(new, COUNTS, &limits, errors);
}
