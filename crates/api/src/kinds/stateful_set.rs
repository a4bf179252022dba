//! StatefulSet.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/stateful-set-v1/>.

use api_json::{Value, json};
use api_views::{StatefulSet, StatefulSetUpdateStrategy};

use super::columns::{AGE, NAME};
use super::read::child;
use super::workload::{self, CONTAINERS, IMAGES, fill, percent, scale};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, Storage, Subresource,
    persistent_volume_claim, writable,
};

mod validate;

/// StatefulSet of apps/v1.
pub static STATEFUL_SET: Kind = Kind::built_in(&BuiltIn {
    group: "apps",
    version: "v1",
    kind: KIND,
    list_kind: "StatefulSetList",
    plural: "statefulsets",
    singular: "statefulset",
    short_names: &["sts"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: SUBRESOURCES,
    type_name: TYPE,
    storage: Some(Storage { prefix: "apps/statefulsets", other: None }),
    name_rule: NameRule::DnsLabel,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        validate: validate::whole,
        validate_ratcheted: validate::ratcheted,
        validated_parts: super::SPEC_AND_LABELS,
        validate_update: validate::update,
        validate_subresource: Some(validate::part),
        warnings,
        warns_on_update: Hooks::spec_changed,
        ..Hooks::NONE
    },
});

const KIND: &str = "StatefulSet";

const TYPE: &str = "io.k8s.api.apps.v1.StatefulSet";

const SUBRESOURCES: &[Subresource] =
    &[scale::subresource(workload::prepare_update), Subresource::status(KIND, TYPE, writable::STATUS_AND_METADATA)];

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Ready", "Ready pods out of the desired number.", 0, |object, _| {
        let set = StatefulSet::of(object);
        format!("{}/{}", set.status().ready_replicas(), set.spec().replicas()).into()
    }),
    AGE,
    CONTAINERS,
    IMAGES,
];

/// Default `revisionHistoryLimit`.
const HISTORY: i64 = 10;

fn default(object: &mut Value) {
    fill(object, "podManagementPolicy", "OrderedReady");
    fill(object, "replicas", 1);
    fill(object, "revisionHistoryLimit", HISTORY);
    fill(object, "updateStrategy", json!({}));
    fill(object, "persistentVolumeClaimRetentionPolicy", json!({}));
    workload::default_template(object);

    let Some(spec) = object.get_mut("spec") else { return };
    if let Some(strategy) = spec.get_mut("updateStrategy") {
        default_strategy(strategy);
    }

    if let Some(policy) = child(spec, "persistentVolumeClaimRetentionPolicy") {
        for field in ["whenDeleted", "whenScaled"] {
            policy.entry(field).or_insert_with(|| "Retain".into());
        }
    }

    let claims = spec.get_mut("volumeClaimTemplates").and_then(Value::as_array_mut);
    claims.into_iter().flatten().for_each(default_claim);
}

/// Defaults the type to `RollingUpdate`. The fields of `rollingUpdate` get defaults if it is set or the type was
/// defaulted.
fn default_strategy(strategy: &mut Value) {
    if StatefulSetUpdateStrategy::of(strategy).type_().is_empty() {
        strategy["type"] = "RollingUpdate".into();
        child(strategy, "rollingUpdate");
    }
    if strategy["type"] == "RollingUpdate"
        && let Some(rolling) = strategy.get_mut("rollingUpdate").and_then(Value::as_object_mut)
    {
        rolling.entry("partition").or_insert_with(|| 0.into());
        rolling.entry("maxUnavailable").or_insert_with(|| 1.into());
    }
}

/// Applies defaults to a volume claim template.
fn default_claim(claim: &mut Value) {
    let Some(fields) = claim.as_object_mut() else { return };
    fields.insert("apiVersion", "v1".into());
    fields.insert("kind", "PersistentVolumeClaim".into());
    persistent_volume_claim::default_spec(claim);
    if let Some(status) = child(claim, "status") {
        status.entry("phase").or_insert_with(|| "Pending".into());
    }
}

fn prepare_create(object: &mut Value, _: &Ctx) {
    workload::prepare_create(object, json!({ "availableReplicas": 0, "replicas": 0 }));
}

fn prepare_update(new: &mut Value, old: &Value) {
    // Earlier releases did not default `maxUnavailable`. Adding it is not a change of the spec.
    let mut old = old.clone();
    if let Some(strategy) = old.pointer_mut("/spec/updateStrategy") {
        default_strategy(strategy);
    }
    workload::prepare_update(new, &old);
}

/// Returns `maxUnavailable` if it is a positive number or a percentage from 1% to 100%.
///
/// Other values are ignored. Only earlier releases have stored them.
#[must_use]
pub fn max_unavailable(set: &Value) -> Option<&Value> {
    StatefulSet::of(set).spec().update_strategy().rolling_update().max_unavailable_opt().filter(|value| {
        let number = percent::plain(value);
        number > 0 && (value.is_number() || number <= 100)
    })
}

fn warnings(object: &Value) -> Vec<String> {
    let spec = StatefulSet::of(object).spec();
    let mut messages = workload::warnings(object);
    if spec.update_strategy().rolling_update().max_unavailable_opt().is_some() && max_unavailable(object).is_none() {
        let why = "ignored, because it is not a positive number or a percentage from 1% to 100%";
        messages.push(format!("spec.updateStrategy.rollingUpdate.maxUnavailable: {why}"));
    }

    let list = workload::SPEC.child("volumeClaimTemplates");
    for (index, claim) in spec.volume_claim_templates().iter().enumerate() {
        if let Some(claim_spec) = claim.spec_opt() {
            persistent_volume_claim::spec_warnings(claim_spec.as_value(), &list.index(index), &mut messages);
        }
    }

    if spec.revision_history_limit() < 0 {
        let why = "a negative value retains all historical revisions; a value >= 0 is recommended";
        messages.push(format!("spec.revisionHistoryLimit: {why}"));
    }

    messages
}

#[cfg(test)]
mod tests;
