//! ReplicationController: the predecessor of ReplicaSet. It differs only in that its selector is a plain label map.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/replication-controller-v1/>.

use api_json::Value;

use super::replica_set::{COLUMNS, prepare_create, validate_status};
use super::workload::{self, SPEC, fill, not_negative, scale};
use super::{
    ALL_VERBS, BuiltIn, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource, writable,
};
use crate::field::Errors;

/// Core v1 ReplicationController.
pub static REPLICATION_CONTROLLER: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: KIND,
    list_kind: "ReplicationControllerList",
    plural: "replicationcontrollers",
    singular: "replicationcontroller",
    short_names: &["rc"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: SUBRESOURCES,
    type_name: TYPE,
    storage: Some(Storage { prefix: "core/replicationcontrollers", other: None }),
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
        validate_subresource: Some(validate_part),
        warnings: workload::warnings,
        warns_on_update: Hooks::spec_changed,
        ..Hooks::NONE
    },
});

const KIND: &str = "ReplicationController";

const TYPE: &str = "io.k8s.api.core.v1.ReplicationController";

const SUBRESOURCES: &[Subresource] =
    &[scale::subresource(workload::prepare_update), Subresource::status(KIND, TYPE, writable::STATUS_AND_METADATA)];

/// The selector and labels default to the template's labels.
fn default(object: &mut Value) {
    fill(object, "replicas", 1);
    workload::default_template(object);

    let labels = object.pointer("/spec/template/metadata/labels").filter(|labels| labels.is_object()).cloned();
    let Some(labels) = labels else { return };
    let empty = |value: Option<&Value>| value.and_then(Value::as_object).is_none_or(api_json::Map::is_empty);
    if empty(object.pointer("/spec/selector")) {
        object["spec"]["selector"] = labels.clone();
    }
    if empty(object.pointer("/metadata/labels")) {
        object["metadata"]["labels"] = labels;
    }
}

fn validate(object: &Value, errors: &mut Errors) {
    not_negative(object, &SPEC, "minReadySeconds", errors);

    let selector = object.pointer("/spec/selector").and_then(Value::as_object);
    if selector.is_none_or(api_json::Map::is_empty) {
        errors.required(&SPEC.child("selector"), "");
    }

    not_negative(object, &SPEC, "replicas", errors);
    match object.pointer("/spec/template") {
        None | Some(Value::Null) => errors.required(&SPEC.child("template"), ""),
        Some(_) => workload::validate_template(object, &workload::selector(object), KIND, errors),
    }
}

fn validate_part(part: &str, new: &Value, _: &Value, errors: &mut Errors) {
    if part == "status" {
        validate_status(new, errors);
    }
}
