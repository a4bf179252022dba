//! DaemonSet. Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/daemon-set-v1/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME, pairs};
use super::read::{child, text};
use super::workload::{
    self, CONTAINERS, IMAGES, SELECTOR, SPEC, SelectorMessages, count, fill, not_negative, number, percent,
};
use super::{ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, Storage, Subresource, writable};
use crate::field::Errors;
use crate::meta;

/// DaemonSet of apps/v1.
pub static DAEMON_SET: Kind = Kind::built_in(&BuiltIn {
    group: "apps",
    version: "v1",
    kind: KIND,
    list_kind: "DaemonSetList",
    plural: "daemonsets",
    singular: "daemonset",
    short_names: &["ds"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[Subresource {
        complete: |new, old| set_template_generation(new, template_generation(old)),
        ..Subresource::status(KIND, TYPE, writable::STATUS_AND_METADATA)
    }],
    type_name: TYPE,
    storage: Some(Storage { prefix: "apps/daemonsets", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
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

const KIND: &str = "DaemonSet";

const TYPE: &str = "io.k8s.api.apps.v1.DaemonSet";

/// The annotation that counts template changes. Older clients use it to match pods.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

const COLUMNS: &[Column] = &[
    NAME,
    number("Desired", "The number of nodes that should run the pod.", |object, _| {
        count(object, "/status/desiredNumberScheduled").into()
    }),
    number("Current", "The number of those nodes that have the pod.", |object, _| {
        count(object, "/status/currentNumberScheduled").into()
    }),
    number("Ready", "The number of nodes whose pod is ready.", |object, _| count(object, "/status/numberReady").into()),
    number("Up-to-date", "The number of nodes whose pod has the current template.", |object, _| {
        count(object, "/status/updatedNumberScheduled").into()
    }),
    number("Available", "The number of nodes whose pod is available.", |object, _| {
        count(object, "/status/numberAvailable").into()
    }),
    Column::text("Node Selector", "The node selector of the pod template.", 0, |object, _| {
        pairs(object, "/spec/template/spec/nodeSelector").into()
    }),
    AGE,
    CONTAINERS,
    IMAGES,
    SELECTOR,
];

/// The valid update strategies.
const STRATEGIES: &[&str] = &["RollingUpdate", "OnDelete"];

/// Default `revisionHistoryLimit`.
const HISTORY: i64 = 10;

fn default(object: &mut Value) {
    fill(object, "revisionHistoryLimit", HISTORY);
    fill(object, "updateStrategy", json!({}));
    workload::default_template(object);

    // As a default, the annotation belongs to the creator. The other hooks set its value.
    if meta::resource_version(object).is_empty() {
        set_template_generation(object, template_generation(object));
    }

    let Some(strategy) = object.pointer_mut("/spec/updateStrategy") else { return };
    if text(strategy, "/type").is_empty() {
        strategy["type"] = "RollingUpdate".into();
    }
    if strategy["type"] != "RollingUpdate" {
        return;
    }

    if let Some(rolling) = child(strategy, "rollingUpdate") {
        rolling.entry("maxUnavailable").or_insert_with(|| 1.into());
        rolling.entry("maxSurge").or_insert_with(|| 0.into());
    }
}

fn prepare_create(object: &mut Value, _: &Ctx) {
    let empty_status = json!({
        "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
    });
    workload::prepare_create(object, empty_status);

    let templates = template_generation(object).max(1);
    set_template_generation(object, templates);
}

/// Also maintains the template generation, which clients cannot set.
fn prepare_update(new: &mut Value, old: &Value) {
    workload::prepare_update(new, old);

    let template = |object: &Value| object.pointer("/spec/template").cloned();
    let changed = template(new) != template(old);
    set_template_generation(new, template_generation(old) + i64::from(changed));
}

fn template_generation(object: &Value) -> i64 {
    meta::annotation(object, TEMPLATE_GENERATION).and_then(|number| number.parse().ok()).unwrap_or_default()
}

fn set_template_generation(object: &mut Value, number: i64) {
    let annotations = object.get_mut("metadata").and_then(|metadata| child(metadata, "annotations"));
    if let Some(annotations) = annotations {
        annotations.insert(TEMPLATE_GENERATION, number.to_string().into());
    }
}

const SELECTOR_MESSAGES: SelectorMessages =
    SelectorMessages { required: false, empty: "empty selector is invalid for daemonset", invalid: None, kind: KIND };

fn validate(object: &Value, errors: &mut Errors) {
    workload::validate_pods(object, &SELECTOR_MESSAGES, errors);
    not_negative(object, &SPEC, "minReadySeconds", errors);
    validate_strategy(object, errors);
    not_negative(object, &SPEC, "revisionHistoryLimit", errors);
}

fn validate_strategy(object: &Value, errors: &mut Errors) {
    let at = SPEC.child("updateStrategy");
    let empty = json!({});
    let strategy = object.pointer("/spec/updateStrategy").unwrap_or(&empty);
    match (text(strategy, "/type"), strategy.get("rollingUpdate").filter(|rolling| rolling.is_object())) {
        ("OnDelete", _) => {}
        ("RollingUpdate", None) => errors.required(&at.child("rollingUpdate"), ""),
        ("RollingUpdate", Some(rolling)) => validate_rolling(rolling, errors),
        _ => errors.not_supported(&at, strategy.clone(), STRATEGIES),
    }
}

/// Exactly one of `maxUnavailable` and `maxSurge` must be non-zero.
fn validate_rolling(rolling: &Value, errors: &mut Errors) {
    let strategy = SPEC.child("updateStrategy");
    let nothing = Value::from(0);
    let at = strategy.child("rollingUpdate");
    let value = |field: &str| rolling.get(field).unwrap_or(&nothing);
    let fields = ["maxUnavailable", "maxSurge"];

    for field in fields.iter() {
        percent::validate(value(field), &at.child(field), errors);
    }
    for field in fields.iter() {
        percent::validate_at_most_100(value(field), &at.child(field), errors);
    }

    match fields.map(|field| percent::plain(value(field)) != 0) {
        [true, true] => {
            let why = "may not be set when maxUnavailable is non-zero";
            errors.invalid(&at.child("maxSurge"), value("maxSurge").clone(), why);
        }
        [false, false] => errors.required(&at.child("maxUnavailable"), "cannot be 0 when maxSurge is 0"),
        _ => {}
    }
}

/// Validates an update. `part` is the subresource that is written.
fn validate_part(part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    if part != "status" {
        return workload::validate_selector_unchanged(new, old, errors);
    }

    const COUNTS: &[&str] = &[
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ];

    workload::validate_counts(new, COUNTS, &[], errors);
    workload::validate_collisions(new, old, errors);
}

#[cfg(test)]
mod tests;
