//! HorizontalPodAutoscaler. It is stored as v2; the `v1` module converts to and from v1.
//!
//! See <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/>.

use api_json::{Map, Value, json};
use api_views::{HorizontalPodAutoscaler, MetricSpec, MetricStatus, MetricTarget, MetricValueStatus};
use jiff::Timestamp;

use super::columns::{AGE, NAME, NONE, UNKNOWN};
use super::read::child;
use super::workload::{self, fill, not_negative};
use super::{BuiltIn, Column, Ctx, Hooks, Kind, OtherVersion, Storage, Subresource, writable};
use crate::field::{Errors, Path};

mod annotations;
mod v1;
mod validate;

/// HorizontalPodAutoscaler of autoscaling/v2.
pub static HORIZONTAL_POD_AUTOSCALER: Kind = Kind::built_in(&BuiltIn {
    version: "v2",
    type_name: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    subresources: &[STATUS],
    storage: Some(Storage { prefix: PREFIX, other: None }),
    columns: COLUMNS,
    hooks: HOOKS,
    ..BASE
});

const V1_COLUMNS: &[Column<'_>] = &[
    NAME,
    COLUMNS[1],
    Column { cell: |autoscaler, _| v1::targets(autoscaler).into(), ..COLUMNS[2] },
    COLUMNS[3],
    COLUMNS[4],
    COLUMNS[5],
    AGE,
];

/// HorizontalPodAutoscaler of autoscaling/v1.
pub static HORIZONTAL_POD_AUTOSCALER_V1: Kind = Kind::built_in(&BuiltIn {
    type_name: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler",
    subresources: &[Subresource {
        type_name: "io.k8s.api.autoscaling.v1.HorizontalPodAutoscaler",
        complete: |new, old| v1::keep_annotated(new, old, "spec"),
        ..STATUS
    }],
    storage: Some(Storage {
        prefix: PREFIX,
        other: Some(OtherVersion {
            kind: &HORIZONTAL_POD_AUTOSCALER,
            to_storage: v1::to_storage,
            from_storage: v1::from_storage,
        }),
    }),
    columns: V1_COLUMNS,
    hooks: Hooks {
        default: |autoscaler| v1::as_v2(autoscaler, default),
        prepare_create: |autoscaler, ctx| v1::as_v2(autoscaler, |autoscaler| prepare_create(autoscaler, ctx)),
        prepare_update: v1::prepare_update,
        validate: |autoscaler, errors| {
            v1::as_v2(&mut autoscaler.clone(), |autoscaler| validate::autoscaler(autoscaler, errors))
        },
        ..HOOKS
    },
    ..BASE
});

/// HorizontalPodAutoscaler of autoscaling/v2beta2, which Kubernetes removed in 1.26 but some charts still use. It has
/// the fields of v2.
pub static HORIZONTAL_POD_AUTOSCALER_V2BETA2: Kind = Kind::built_in(&BuiltIn {
    version: "v2beta2",
    storage: Some(Storage {
        prefix: PREFIX,
        other: Some(OtherVersion { kind: &HORIZONTAL_POD_AUTOSCALER, to_storage: |_| {}, from_storage: |_| {} }),
    }),
    hooks: Hooks {
        warnings: |_| {
            const DEPRECATED: &str = "autoscaling/v2beta2 HorizontalPodAutoscaler is deprecated in v1.23+, unavailable \
                                      in v1.26+; use autoscaling/v2 HorizontalPodAutoscaler";
            vec![DEPRECATED.to_owned()]
        },
        ..HOOKS
    },
    type_name: "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    subresources: &[STATUS],
    columns: COLUMNS,
    ..BASE
});

const HOOKS: Hooks = Hooks {
    default,
    prepare_create,
    prepare_update: workload::prepare_update,
    validate: validate::autoscaler,
    validate_subresource: Some(|_, new, _, errors| counts(new, errors)),
    ..Hooks::NONE
};

const BASE: BuiltIn = BuiltIn {
    group: "autoscaling",
    kind: "HorizontalPodAutoscaler",
    list_kind: "HorizontalPodAutoscalerList",
    plural: "horizontalpodautoscalers",
    singular: "horizontalpodautoscaler",
    short_names: &["hpa"],
    categories: &["all"],
    namespaced: true,
    ..BuiltIn::STORED
};

const STATUS: Subresource = Subresource::status(
    "HorizontalPodAutoscaler",
    "io.k8s.api.autoscaling.v2.HorizontalPodAutoscaler",
    writable::STATUS_AND_METADATA,
);

const PREFIX: &str = "autoscaling/horizontalpodautoscalers";

const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Reference", "The scaled object.", 0, |autoscaler, _| reference(autoscaler).into()),
    Column::text("Targets", "Current and target values of the metrics.", 0, |autoscaler, _| targets(autoscaler).into()),
    Column::text("MinPods", "The minimum number of replicas.", 0, min_replicas),
    Column::text("MaxPods", "The maximum number of replicas.", 0, |autoscaler, _| {
        HorizontalPodAutoscaler::of(autoscaler).spec().max_replicas().into()
    }),
    Column::text("Replicas", "The current number of replicas.", 0, |autoscaler, _| {
        HorizontalPodAutoscaler::of(autoscaler).status().current_replicas().into()
    }),
    AGE,
];

/// Maximum number of targets shown in a cell.
const SHOWN: usize = 2;

/// The cell for a missing target.
const AUTO: &str = "<auto>";

/// Default target CPU utilization, in percent.
const DEFAULT_UTILIZATION: i64 = 80;

fn min_replicas(autoscaler: &Value, _: Timestamp) -> Value {
    let min = HorizontalPodAutoscaler::of(autoscaler).spec().min_replicas_opt();
    min.map_or_else(|| "<unset>".into(), |min| min.to_string().into())
}

fn reference(autoscaler: &Value) -> String {
    let target = HorizontalPodAutoscaler::of(autoscaler).spec().scale_target_ref();
    format!("{}/{}", target.kind(), target.name())
}

fn targets(autoscaler: &Value) -> String {
    let autoscaler = HorizontalPodAutoscaler::of(autoscaler);
    let current = autoscaler.status().current_metrics();
    let metrics = autoscaler.spec().metrics().iter().enumerate();

    let all: Vec<String> = metrics.map(|(index, spec)| target(spec, current.get(index))).collect();
    match all.len() {
        0 => NONE.to_owned(),
        many if many > SHOWN => format!("{} + {} more...", all[..SHOWN].join(", "), many - SHOWN),
        _ => all.join(", "),
    }
}

/// Formats one metric as `current/target`.
fn target(spec: &MetricSpec, status: Option<&MetricStatus>) -> String {
    let status = status.unwrap_or_else(|| MetricStatus::of(&Value::Null));
    match spec.type_() {
        "Resource" => resource_usage(spec.resource().name(), spec.resource().target(), status.resource().current()),
        "ContainerResource" => {
            let source = spec.container_resource();
            resource_usage(source.name(), source.target(), status.container_resource().current())
        }
        "Pods" => metric_value(spec.pods().target(), status.pods().current(), ""),
        "Object" => metric_value(spec.object().target(), status.object().current(), " (avg)"),
        "External" => metric_value(spec.external().target(), status.external().current(), " (avg)"),
        _ => "<unknown type>".to_owned(),
    }
}

fn resource_usage(name: &str, target: &MetricTarget, current: &MetricValueStatus) -> String {
    if target.average_value_opt().is_some() {
        return format!("{name}: {}", metric_value(target, current, ""));
    }

    let percent = |value: Option<i64>, none: &str| value.map_or_else(|| none.to_owned(), |value| format!("{value}%"));
    let current = percent(current.average_utilization_opt(), UNKNOWN);
    format!("{name}: {current}/{}", percent(target.average_utilization_opt(), AUTO))
}

fn metric_value(target: &MetricTarget, current: &MetricValueStatus, average_suffix: &str) -> String {
    match target.average_value_opt() {
        Some(average) => format!("{}/{average}{average_suffix}", current.average_value_opt().unwrap_or(UNKNOWN)),
        None => format!("{}/{}", current.value_opt().unwrap_or(UNKNOWN), target.value_opt().unwrap_or(AUTO)),
    }
}

/// Metric sources, as field name and `type` value.
const SOURCES: &[(&str, &str)] = &[
    ("containerResource", "ContainerResource"),
    ("external", "External"),
    ("object", "Object"),
    ("pods", "Pods"),
    ("resource", "Resource"),
];

fn default(autoscaler: &mut Value) {
    fill(autoscaler, "minReplicas", 1);
    if HorizontalPodAutoscaler::of(autoscaler).spec().metrics().is_empty() {
        autoscaler["spec"]["metrics"] = json!([cpu_metric(DEFAULT_UTILIZATION)]);
    }

    let Some(behavior) = autoscaler.pointer_mut("/spec/behavior").filter(|behavior| behavior.is_object()) else {
        return;
    };
    let policy = |policy_type: &str, value: i64| json!({ "type": policy_type, "value": value, "periodSeconds": 15 });
    let mut default_rules = |direction: &str, policies: Value, window: Option<i64>| {
        let Some(rules) = child(behavior, direction) else { return };
        let mut set = |field: &str, value: Value| _ = rules.entry(field).or_insert(value);
        set("selectPolicy", "Max".into());
        set("policies", policies);
        window.into_iter().for_each(|window| set("stabilizationWindowSeconds", window.into()));
    };

    default_rules("scaleUp", json!([policy("Pods", 4), policy("Percent", 100)]), Some(0));
    default_rules("scaleDown", json!([policy("Percent", 100)]), None);
}

/// Builds a CPU utilization metric.
fn cpu_metric(percent: i64) -> Value {
    let target = json!({ "type": "Utilization", "averageUtilization": percent });
    json!({ "type": "Resource", "resource": { "name": "cpu", "target": target } })
}

fn prepare_create(autoscaler: &mut Value, _: &Ctx) {
    workload::prepare_create(autoscaler, json!({ "desiredReplicas": 0, "currentMetrics": null }));
}

fn counts(autoscaler: &Value, errors: &mut Errors) {
    let status = Path::new("status");
    not_negative(autoscaler, &status, "currentReplicas", errors);
    not_negative(autoscaler, &status, "desiredReplicas", errors);
}

/// Returns the object at `key`, creating it if it is missing.
fn object<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Map> {
    child(value, key)
}

#[cfg(test)]
mod tests;
