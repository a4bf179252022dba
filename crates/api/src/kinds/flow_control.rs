//! FlowSchema and PriorityLevelConfiguration, the resources of API Priority and Fairness. [`defaults`] has the default
//! objects.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME, NONE};
use super::read::{child, text};
use super::workload::{count, fill, prepare_update};
use super::{BuiltIn, Column, Ctx, Hooks, Kind, Storage, Subresource, writable};
use crate::field::{Errors, Path};
use crate::{condition, meta};

pub mod defaults;
mod validate;

/// FlowSchema of flowcontrol.apiserver.k8s.io/v1.
pub static FLOW_SCHEMA: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    kind: "FlowSchema",
    list_kind: "FlowSchemaList",
    plural: "flowschemas",
    singular: "flowschema",
    type_name: "io.k8s.api.flowcontrol.v1.FlowSchema",
    subresources: &[Subresource::status("FlowSchema", "io.k8s.api.flowcontrol.v1.FlowSchema", writable::STATUS_ONLY)],
    storage: Some(Storage { prefix: "flowcontrol.apiserver.k8s.io/flowschemas", other: None }),
    columns: &[
        NAME,
        Column::text("PriorityLevel", "The priority level of matching requests.", 0, |schema, _| level(schema).into()),
        Column::text("MatchingPrecedence", "Schemas with lower values are matched first.", 0, |schema, _| {
            count(schema, "/spec/matchingPrecedence").into()
        }),
        Column::text("DistinguisherMethod", "How requests are divided into flows.", 0, |schema, _| {
            let method = text(schema, "/spec/distinguisherMethod/type");
            if method.is_empty() { NONE.into() } else { method.into() }
        }),
        AGE,
        Column::text("MissingPL", "Whether the priority level is missing.", 0, |schema, _| {
            condition::of(schema, DANGLING).map_or("?", |one| text(one, "/status")).into()
        }),
    ],
    hooks: Hooks {
        default: |schema| fill(schema, "matchingPrecedence", 1000),
        prepare_create,
        prepare_update,
        validate: |schema, errors| {
            validate::schema(schema, errors);
            check_mandatory(schema, defaults::schema(meta::name(schema)), errors);
        },
        validate_ratcheted: |schema, errors| {
            validate::status(schema, errors);
            validate::urls(schema, errors);
        },
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// PriorityLevelConfiguration of flowcontrol.apiserver.k8s.io/v1.
pub static PRIORITY_LEVEL_CONFIGURATION: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    kind: "PriorityLevelConfiguration",
    list_kind: "PriorityLevelConfigurationList",
    plural: "prioritylevelconfigurations",
    singular: "prioritylevelconfiguration",
    type_name: "io.k8s.api.flowcontrol.v1.PriorityLevelConfiguration",
    subresources: &[Subresource::status(
        "PriorityLevelConfiguration",
        "io.k8s.api.flowcontrol.v1.PriorityLevelConfiguration",
        writable::STATUS_ONLY,
    )],
    storage: Some(Storage { prefix: "flowcontrol.apiserver.k8s.io/prioritylevelconfigurations", other: None }),
    columns: &[
        NAME,
        Column::text("Type", "Limited or Exempt.", 0, |level, _| text(level, "/spec/type").into()),
        Column::text(
            "NominalConcurrencyShares",
            "The level's share of the server's concurrency limit.",
            0,
            |level, _| number(level, "/spec/limited/nominalConcurrencyShares"),
        ),
        Column::text("Queues", "The number of queues.", 0, |level, _| {
            number(level, "/spec/limited/limitResponse/queuing/queues")
        }),
        Column::text("HandSize", "The number of queues that one flow may use.", 0, |level, _| {
            number(level, "/spec/limited/limitResponse/queuing/handSize")
        }),
        Column::text("QueueLengthLimit", "The maximum number of requests waiting in one queue.", 0, |level, _| {
            number(level, "/spec/limited/limitResponse/queuing/queueLengthLimit")
        }),
        AGE,
    ],
    hooks: Hooks {
        default: default_level,
        prepare_create,
        prepare_update,
        validate: |level, errors| {
            validate::level(level, errors);
            // The exempt level is not fixed, because its shares may be changed.
            let expected = defaults::level(meta::name(level)).filter(|_| meta::name(level) != defaults::EXEMPT);
            check_mandatory(level, expected, errors);
        },
        validate_ratcheted: validate::status,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The API group of both kinds.
pub const GROUP: &str = "flowcontrol.apiserver.k8s.io";

/// The condition type that reports a missing priority level.
pub const DANGLING: &str = "Dangling";

/// Returns the name of a FlowSchema's priority level.
#[must_use]
pub fn level(schema: &Value) -> &str {
    text(schema, "/spec/priorityLevelConfiguration/name")
}

fn number(level: &Value, pointer: &str) -> Value {
    level.pointer(pointer).cloned().unwrap_or_else(|| NONE.into())
}

fn prepare_create(object: &mut Value, _: &Ctx) {
    super::workload::prepare_create(object, json!({}));
}

fn default_level(level: &mut Value) {
    let Some(spec) = level.get_mut("spec") else { return };
    let (section, default_shares) = match text(spec, "/type") {
        "Exempt" => ("exempt", 0),
        _ if spec.get("limited").is_some() => ("limited", 30),
        _ => return,
    };

    let Some(fields) = child(spec, section) else { return };
    fields.entry("nominalConcurrencyShares").or_insert_with(|| default_shares.into());
    fields.entry("lendablePercent").or_insert_with(|| 0.into());

    let queuing = spec.pointer_mut("/limited/limitResponse/queuing").and_then(Value::as_object_mut);
    let Some(queuing) = queuing else { return };
    for (field, default_value) in [("handSize", 8), ("queues", 64), ("queueLengthLimit", 50)] {
        let number = queuing.entry(field).or_insert(Value::Null);
        if number.is_null() || *number == 0 {
            *number = default_value.into();
        }
    }
}

/// Rejects changes to the spec of a mandatory object. These objects guarantee that every request has a priority level.
fn check_mandatory(object: &Value, expected: Option<Value>, errors: &mut Errors) {
    let Some(expected) = expected.filter(|_| defaults::is_mandatory(meta::name(object))) else { return };
    if object.get("spec") != Some(&expected["spec"]) {
        let why = format!("spec of '{}' must equal the fixed value", meta::name(object));
        errors.invalid(&Path::new("spec"), object["spec"].clone(), why);
    }
}

#[cfg(test)]
mod tests;
