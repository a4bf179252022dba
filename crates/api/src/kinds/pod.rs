//! Pod: its registry entry and write hooks.
//!
//! [`template`] has the parts shared with workload kinds. Admission is in the API server, because it needs other
//! objects.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

use api_json::{Value, json};
use api_views::Pod;
use jiff::Timestamp;

use super::read::{carry_over, items, owner_uids, text};
use super::{ALL_VERBS, BuiltIn, Ctx, Hooks, Index, Kind, NameRule, OWNER_INDEX, SelectableField, Storage};
use crate::field::Errors;
use crate::{condition, meta};

pub mod amounts;
pub mod binding;
pub mod deletion;
pub mod features;
pub mod pod_level;
pub mod qos;
pub mod template;
pub mod tolerations;
pub mod warnings;

mod app_armor;
mod default;
mod label_keys;
mod subresource;
mod table;
pub(super) mod update;
pub(super) mod validate;

pub use validate::MIRROR;

/// Core v1 Pod.
pub static POD: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Pod",
    list_kind: "PodList",
    plural: "pods",
    singular: "pod",
    short_names: &["po"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: subresource::ALL,
    type_name: TYPE,
    storage: Some(Storage { prefix: "core/pods", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: FIELDS,
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index { name: NODE_INDEX, values: |pod| vec![text(pod, "/spec/nodeName").to_owned()] },
        Index { name: CLAIM_INDEX, values: claims_of },
    ],
    columns: table::COLUMNS,
    hooks: Hooks {
        default: default::pod,
        prepare_create,
        prepare_update,
        validate,
        validate_ratcheted: validate::ratcheted::pod,
        validated_parts: super::SPEC_AND_LABELS,
        validate_update: update::spec,
        validate_subresource: Some(update::part),
        warnings: warnings::pod,
        // Most pod updates come from kubelets, not from users.
        warns_on_update: |_, _| false,
        grace: Some(deletion::grace),
        ..Hooks::NONE
    },
});

/// The OpenAPI type name.
const TYPE: &str = "io.k8s.api.core.v1.Pod";

/// The index by node name, and the field selector label that uses it. Unscheduled pods have the empty value.
pub const NODE_INDEX: &str = "spec.nodeName";

/// The index by the PersistentVolumeClaims that a pod uses, as `<namespace>/<name>`.
pub const CLAIM_INDEX: &str = "claim";

const FIELDS: &[SelectableField] = &[
    field("spec.nodeName", "spec.nodeName", &["/spec/nodeName"], ""),
    // The name of the field before v1.
    field("spec.host", "spec.nodeName", &["/spec/nodeName"], ""),
    field("spec.restartPolicy", "spec.restartPolicy", &["/spec/restartPolicy"], ""),
    field("spec.schedulerName", "spec.schedulerName", &["/spec/schedulerName"], ""),
    field("spec.serviceAccountName", "spec.serviceAccountName", &["/spec/serviceAccountName"], ""),
    field("spec.hostNetwork", "spec.hostNetwork", &["/spec/hostNetwork"], "false"),
    field("status.phase", "status.phase", &["/status/phase"], ""),
    field("status.podIP", "status.podIP", &["/status/podIPs/0/ip"], ""),
    field("status.podIPs", "status.podIPs", &["/status/podIPs/0/ip"], ""),
    field("status.nominatedNodeName", "status.nominatedNodeName", &["/status/nominatedNodeName"], ""),
];

const fn field(
    label: &'static str,
    stored: &'static str,
    pointers: &'static [&'static str],
    default: &'static str,
) -> SelectableField {
    SelectableField { label, stored, pointers, default }
}

fn claims_of(pod: &Value) -> Vec<String> {
    let names = items(pod, "/spec/volumes").iter().filter_map(|volume| claim_name(pod, volume));
    names.map(|name| format!("{}/{name}", meta::namespace(pod))).collect()
}

/// Returns the name of the claim behind a pod volume: the referenced one, or the generated one of an ephemeral volume.
#[must_use]
pub fn claim_name(pod: &Value, volume: &Value) -> Option<String> {
    if let Some(claim) = volume.pointer("/persistentVolumeClaim/claimName").and_then(Value::as_str) {
        return Some(claim.to_owned());
    }

    let is_ephemeral = volume.get("ephemeral").is_some_and(Value::is_object);
    is_ephemeral.then(|| ephemeral_claim(meta::name(pod), text(volume, "/name")))
}

/// Returns the name of the claim generated for an ephemeral volume. See
/// <https://kubernetes.io/docs/concepts/storage/ephemeral-volumes/#persistentvolumeclaim-naming>.
#[must_use]
pub fn ephemeral_claim(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

/// Returns whether the pod's phase is `Succeeded` or `Failed`.
#[must_use]
pub fn is_terminal(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

/// Sets a pod condition. `lastTransitionTime` becomes `now` if the status changed.
pub fn set_condition(pod: &mut Value, condition: Condition<'_>, now: Timestamp) {
    condition::set_in(pod, condition.to_json(), now);
}

/// A pod condition.
#[derive(Clone, Copy, Debug)]
pub struct Condition<'a> {
    /// The condition type, such as `PodScheduled` or `DisruptionTarget`.
    pub r#type: &'a str,
    /// `True`, `False` or `Unknown`.
    pub status: &'a str,
    /// A machine-readable reason; may be empty.
    pub reason: &'a str,
    /// A human-readable message; may be empty.
    pub message: &'a str,
    /// The pod generation that the condition refers to; 0 omits the field.
    pub observed_generation: i64,
}

impl Condition<'_> {
    fn to_json(self) -> Value {
        let mut json = json!({ "type": self.r#type, "status": self.status });
        for (name, value) in [("reason", self.reason), ("message", self.message)] {
            if !value.is_empty() {
                json[name] = value.into();
            }
        }
        if self.observed_generation > 0 {
            json["observedGeneration"] = self.observed_generation.into();
        }
        json
    }
}

/// The condition of a pod that has scheduling gates.
const GATED: Condition<'static> = Condition {
    r#type: "PodScheduled",
    status: "False",
    reason: "SchedulingGated",
    message: "Scheduling is blocked due to non-empty scheduling gates",
    observed_generation: 0,
};

fn prepare_create(pod: &mut Value, ctx: &Ctx) {
    pod_level::default(Pod::of_mut(pod));
    let class = qos::class(pod);
    pod["status"] = json!({ "phase": "Pending", "qosClass": class });
    if !super::read::items(pod, "/spec/schedulingGates").is_empty() {
        crate::condition::set_in(pod, GATED.to_json(), ctx.now);
    }

    app_armor::convert_annotations(pod);
    label_keys::merge(pod);
    meta::set_generation(pod, 1);
}

/// Spec fields set by admission. They are restored if an update omits them.
const ADMITTED: [&str; 2] = ["priority", "preemptionPolicy"];

fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
    for field in ADMITTED {
        let known = old.get("spec").and_then(|spec| spec.get(field));
        if let (Some(spec), Some(known)) = (new.get_mut("spec").and_then(Value::as_object_mut), known) {
            spec.entry(field).or_insert_with(|| known.clone());
        }
    }

    tolerations::carry_over(new, old);
    pod_level::carry_over(Pod::of_mut(new), Pod::of(old));
    count_generation(new, old);
}

fn complete_resize(new: &mut Value, old: &Value) {
    pod_level::carry_over(Pod::of_mut(new), Pod::of(old));
    pod_level::default(Pod::of_mut(new));
    count_generation(new, old);
}

/// Increments the generation if the spec changed.
fn count_generation(new: &mut Value, old: &Value) {
    if new.get("spec") != old.get("spec") {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

fn validate(pod: &Value, errors: &mut Errors) {
    validate::pod(pod, errors);
    // Only stored objects have a resource version.
    if meta::resource_version(pod).is_empty() {
        validate::new(pod, errors);
    }
}

#[cfg(test)]
mod tests;
