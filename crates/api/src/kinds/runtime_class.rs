//! RuntimeClass: selects a container runtime handler. Admission copies its overhead and scheduling constraints into the
//! pods that use it.
//!
//! See <https://kubernetes.io/docs/concepts/containers/runtime-class/>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::pod::validate::resources::{amounts, container_name};
use super::pod::validate::scheduling::tolerations;
use super::read::{entries, items, text, unchanged_fields};
use super::{BuiltIn, Column, Hooks, Kind, Storage};
use crate::field::{Errors, Path};
use crate::{names, object_meta};

/// RuntimeClass of node.k8s.io/v1.
pub static RUNTIME_CLASS: Kind = Kind::built_in(&BuiltIn {
    group: "node.k8s.io",
    kind: "RuntimeClass",
    list_kind: "RuntimeClassList",
    plural: "runtimeclasses",
    singular: "runtimeclass",
    type_name: "io.k8s.api.node.v1.RuntimeClass",
    storage: Some(Storage { prefix: "node.k8s.io/runtimeclasses", other: None }),
    columns: &[
        NAME,
        Column::text("Handler", "The container runtime handler.", 0, |class, _| text(class, "/handler").into()),
        AGE,
    ],
    hooks: Hooks {
        validate,
        validate_update: |new, old, errors| unchanged_fields(new, old, &["handler"], errors),
        create_on_update: true,
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

fn validate(class: &Value, errors: &mut Errors) {
    let handler = text(class, "/handler");
    for why in names::dns1123_label(handler) {
        errors.invalid(&Path::new("handler"), handler, why);
    }

    let overhead = Path::new("overhead");
    amounts(entries(class, "/overhead/podFixed"), container_name, &overhead.child("limits"), errors);

    let scheduling = Path::new("scheduling");
    let labels = class.pointer("/scheduling/nodeSelector").and_then(Value::as_object);
    object_meta::check_labels(labels, &scheduling.child("nodeSelector"), errors);
    tolerations(items(class, "/scheduling/tolerations"), &scheduling.child("tolerations"), errors);
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn validates_handler_and_overhead() {
        let check = |class: Value, expect: &[&str]| {
            let mut errors = Errors::new();
            validate(&class, &mut errors);
            let messages: Vec<String> = errors.0.iter().map(|error| error.field.clone()).collect();
            assert_eq!(messages, expect, "{class}");
        };

        check(json!({ "handler": "runsc", "overhead": { "podFixed": { "cpu": "250m" } } }), &[]);
        check(json!({ "handler": "A b" }), &["handler"]);
        check(json!({ "handler": "x", "overhead": { "podFixed": { "cpu": "-1" } } }), &["overhead.limits[cpu]"]);

        let off = json!({ "nodeSelector": { "a b": "c" }, "tolerations": [{ "operator": "Equal" }] });
        check(
            json!({ "handler": "x", "scheduling": off }),
            &["scheduling.nodeSelector", "scheduling.tolerations[0].operator"],
        );
    }
}
