//! Validating and mutating admission policies and their bindings. A policy holds CEL expressions, and a binding selects
//! where they apply.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{child, items, text};
use super::webhook_configuration::GROUP;
use super::workload::{self, fill, number};
use super::{BuiltIn, Column, Ctx, Hooks, Kind, Storage, Subresource, writable};
use crate::meta;
use crate::selector::Labels;

mod ratcheted;
mod type_check;
mod validate;
mod variables;

pub use type_check::check_types;

/// ValidatingAdmissionPolicy of admissionregistration.k8s.io/v1.
pub static VALIDATING_ADMISSION_POLICY: Kind = Kind::built_in(&BuiltIn {
    kind: "ValidatingAdmissionPolicy",
    list_kind: "ValidatingAdmissionPolicyList",
    plural: "validatingadmissionpolicies",
    singular: "validatingadmissionpolicy",
    type_name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
    subresources: &[Subresource::status(
        "ValidatingAdmissionPolicy",
        "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicy",
        writable::STATUS,
    )],
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/validatingadmissionpolicies", other: None }),
    columns: &[
        NAME,
        number("Validations", "The number of validations.", |policy, _| {
            items(policy, "/spec/validations").len().into()
        }),
        PARAM_KIND,
        AGE,
    ],
    hooks: Hooks {
        default: default_policy,
        prepare_create,
        prepare_update,
        validate: validate::validating,
        validate_ratcheted: ratcheted::check,
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BASE
});

/// MutatingAdmissionPolicy of admissionregistration.k8s.io/v1.
pub static MUTATING_ADMISSION_POLICY: Kind = Kind::built_in(&BuiltIn {
    kind: "MutatingAdmissionPolicy",
    list_kind: "MutatingAdmissionPolicyList",
    plural: "mutatingadmissionpolicies",
    singular: "mutatingadmissionpolicy",
    type_name: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicy",
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/mutatingadmissionpolicies", other: None }),
    columns: &[
        NAME,
        number("Mutations", "The number of mutations.", |policy, _| items(policy, "/spec/mutations").len().into()),
        PARAM_KIND,
        AGE,
    ],
    hooks: Hooks {
        default: default_policy,
        prepare_create: |policy, _| meta::set_generation(policy, 1),
        prepare_update: workload::prepare_update,
        validate: validate::mutating,
        validate_ratcheted: ratcheted::check,
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BASE
});

/// ValidatingAdmissionPolicyBinding of admissionregistration.k8s.io/v1.
pub static VALIDATING_ADMISSION_POLICY_BINDING: Kind = Kind::built_in(&BuiltIn {
    kind: "ValidatingAdmissionPolicyBinding",
    list_kind: "ValidatingAdmissionPolicyBindingList",
    plural: "validatingadmissionpolicybindings",
    singular: "validatingadmissionpolicybinding",
    type_name: "io.k8s.api.admissionregistration.v1.ValidatingAdmissionPolicyBinding",
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/validatingadmissionpolicybindings", other: None }),
    columns: BINDING,
    hooks: Hooks { validate: |binding, errors| validate::binding(binding, true, errors), ..BINDING_HOOKS },
    ..BASE
});

/// MutatingAdmissionPolicyBinding of admissionregistration.k8s.io/v1.
pub static MUTATING_ADMISSION_POLICY_BINDING: Kind = Kind::built_in(&BuiltIn {
    kind: "MutatingAdmissionPolicyBinding",
    list_kind: "MutatingAdmissionPolicyBindingList",
    plural: "mutatingadmissionpolicybindings",
    singular: "mutatingadmissionpolicybinding",
    type_name: "io.k8s.api.admissionregistration.v1.MutatingAdmissionPolicyBinding",
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/mutatingadmissionpolicybindings", other: None }),
    columns: BINDING,
    hooks: Hooks { validate: |binding, errors| validate::binding(binding, false, errors), ..BINDING_HOOKS },
    ..BASE
});

const BASE: BuiltIn = BuiltIn { group: GROUP, categories: &["api-extensions"], ..BuiltIn::STORED };

const BINDING_HOOKS: Hooks = Hooks {
    default: |binding| {
        if let Some(resources) = binding.pointer_mut("/spec/matchResources") {
            default_resources(resources);
        }
    },
    prepare_create: |binding, _| meta::set_generation(binding, 1),
    prepare_update: workload::prepare_update,
    validate_ratcheted: ratcheted::check,
    unconditional_update: false,
    ..Hooks::NONE
};

const PARAM_KIND: Column = Column::text("ParamKind", "The kind of the policy's parameter resource.", 0, |policy, _| {
    match (text(policy, "/spec/paramKind/apiVersion"), text(policy, "/spec/paramKind/kind")) {
        (_, "") => "<unset>".into(),
        (version, kind) => format!("{version}/{kind}").into(),
    }
});

const BINDING: &[Column] = &[
    NAME,
    Column::text("PolicyName", "The name of the bound policy.", 0, |binding, _| {
        text(binding, "/spec/policyName").into()
    }),
    Column::text("ParamRef", "The parameter resource.", 0, |binding, _| {
        let reference = binding.pointer("/spec/paramRef").filter(|reference| reference.is_object());
        reference.map_or_else(
            || "<unset>".into(),
            |reference| match (text(reference, "/namespace"), text(reference, "/name")) {
                (_, "") => Labels::from_object(&reference["selector"])
                    .map(|labels| labels.to_string())
                    .unwrap_or_default()
                    .into(),
                ("", name) => format!("*/{name}").into(),
                (namespace, name) => format!("{namespace}/{name}").into(),
            },
        )
    }),
    AGE,
];

fn default_policy(policy: &mut Value) {
    fill(policy, "failurePolicy", "Fail");
    if let Some(resources) = policy.pointer_mut("/spec/matchConstraints") {
        default_resources(resources);
    }
}

fn default_resources(resources: &mut Value) {
    let Some(fields) = resources.as_object_mut() else { return };
    fields.entry("matchPolicy").or_insert_with(|| "Equivalent".into());
    fields.entry("namespaceSelector").or_insert_with(|| json!({}));
    fields.entry("objectSelector").or_insert_with(|| json!({}));

    for rules in ["resourceRules", "excludeResourceRules"] {
        let rules = fields.get_mut(rules).and_then(Value::as_array_mut).into_iter().flatten();
        for rule in rules.filter_map(Value::as_object_mut) {
            rule.entry("scope").or_insert_with(|| "*".into());
        }
    }
}

fn prepare_create(policy: &mut Value, _: &Ctx) {
    workload::prepare_create(policy, json!({ "observedGeneration": 1, "typeChecking": type_check::built_in(policy) }));
}

fn prepare_update(new: &mut Value, old: &Value) {
    workload::prepare_update(new, old);

    let generation = meta::generation(new);
    let types = type_check::built_in(new);
    if let Some(status) = child(new, "status") {
        status.insert("observedGeneration", generation.into());
        status.insert("typeChecking", types);
    }
}

#[cfg(test)]
mod tests;
