//! MutatingWebhookConfiguration and ValidatingWebhookConfiguration, which register admission webhooks.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/>.

use std::collections::BTreeSet;

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{items, text};
use super::workload::number;
use super::{ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, Storage};
use crate::expression::{self};
use crate::field::{Errors, Path};
use crate::{meta, names, selector};

pub(crate) mod parts;

/// MutatingWebhookConfiguration of admissionregistration.k8s.io/v1.
pub static MUTATING: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "MutatingWebhookConfiguration",
    list_kind: "MutatingWebhookConfigurationList",
    plural: "mutatingwebhookconfigurations",
    singular: "mutatingwebhookconfiguration",
    short_names: &[],
    categories: &["api-extensions"],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.admissionregistration.v1.MutatingWebhookConfiguration",
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/mutatingwebhookconfigurations", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: HOOKS,
});

/// ValidatingWebhookConfiguration of admissionregistration.k8s.io/v1.
pub static VALIDATING: Kind = Kind::built_in(&BuiltIn {
    group: GROUP,
    version: "v1",
    kind: "ValidatingWebhookConfiguration",
    list_kind: "ValidatingWebhookConfigurationList",
    plural: "validatingwebhookconfigurations",
    singular: "validatingwebhookconfiguration",
    short_names: &[],
    categories: &["api-extensions"],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.admissionregistration.v1.ValidatingWebhookConfiguration",
    storage: Some(Storage { prefix: "admissionregistration.k8s.io/validatingwebhookconfigurations", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: COLUMNS,
    hooks: HOOKS,
});

/// The API group. Its resources bypass webhooks, so that a broken webhook cannot block its own repair.
pub const GROUP: &str = "admissionregistration.k8s.io";

const COLUMNS: &[Column] =
    &[NAME, number("Webhooks", "The number of webhooks.", |object, _| items(object, "/webhooks").len().into()), AGE];

const HOOKS: Hooks = Hooks {
    default,
    prepare_create,
    prepare_update,
    validate,
    validate_ratcheted,
    unconditional_update: false,
    ..Hooks::NONE
};

/// Maximum `timeoutSeconds`.
const TIMEOUT_MAX: i64 = 30;

fn default(object: &mut Value) {
    let mutates = meta::kind(object) == MUTATING.kind();
    for webhook in object.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(fields) = webhook.as_object_mut() else { continue };

        let mut set = |field: &str, value: Value| _ = fields.entry(field).or_insert(value);
        set("failurePolicy", "Fail".into());
        set("matchPolicy", "Equivalent".into());
        set("namespaceSelector", json!({}));
        set("objectSelector", json!({}));
        set("timeoutSeconds", 10.into());
        if mutates {
            set("reinvocationPolicy", "Never".into());
        }

        for rule in fields.get_mut("rules").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(rule) = rule.as_object_mut() {
                rule.entry("scope").or_insert_with(|| "*".into());
            }
        }

        if let Some(service) = webhook.pointer_mut("/clientConfig/service").and_then(Value::as_object_mut) {
            service.entry("port").or_insert_with(|| 443.into());
        }
    }
}

fn prepare_create(object: &mut Value, _: &Ctx) {
    meta::set_generation(object, 1);
}

fn validate_ratcheted(object: &Value, errors: &mut Errors) {
    const POLICIES: &[&str] = &["IfNeeded", "Never"];
    let parent = Path::new("webhooks");
    for (index, webhook) in items(object, "/webhooks").iter().enumerate() {
        let path = parent.index(index);
        if let Some(policy) = webhook["reinvocationPolicy"].as_str().filter(|policy| !POLICIES.contains(policy)) {
            errors.not_supported(&path.child("reinvocationPolicy"), policy, POLICIES);
        }

        let path = path.child("admissionReviewVersions");
        let mut seen = BTreeSet::new();
        for (index, version) in items(webhook, "/admissionReviewVersions").iter().filter_map(Value::as_str).enumerate()
        {
            let problems =
                if seen.insert(version) { names::dns1035_label(version) } else { vec!["duplicate version".to_owned()] };
            for why in problems {
                errors.invalid(&path.index(index), version, why);
            }
        }
    }
}

fn prepare_update(new: &mut Value, old: &Value) {
    if new.get("webhooks") != old.get("webhooks") {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

fn validate(object: &Value, errors: &mut Errors) {
    let parent = Path::new("webhooks");
    let mut seen = BTreeSet::new();
    for (index, webhook) in items(object, "/webhooks").iter().enumerate() {
        let path = parent.index(index);
        let name = text(webhook, "/name");
        if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
        check(webhook, &path, errors);
    }
}

/// Validates one webhook.
fn check(webhook: &Value, path: &Path<'_>, errors: &mut Errors) {
    let name = text(webhook, "/name");
    let problems = names::dns1123_subdomain(name);
    if name.is_empty() {
        errors.required(&path.child("name"), "");
    } else if !problems.is_empty() {
        errors.invalid(&path.child("name"), name, problems.join(","));
    } else if name.split('.').count() < 3 {
        errors.invalid(&path.child("name"), name, "should be a domain with at least three segments separated by dots");
    }

    let one_of = |field: &str, allowed: &[&str], errors: &mut Errors| {
        let given = webhook.get(field).and_then(Value::as_str).unwrap_or_default();
        if given.is_empty() {
            errors.required(&path.child(field), format!("must specify one of {}", allowed.join(", ")));
        } else if !allowed.contains(&given) {
            errors.not_supported(&path.child(field), given, allowed);
        }
    };
    one_of("sideEffects", &["None", "NoneOnDryRun"], errors);
    one_of("failurePolicy", &["Fail", "Ignore"], errors);
    one_of("matchPolicy", &["Equivalent", "Exact"], errors);

    let seconds = webhook.get("timeoutSeconds").and_then(Value::as_i64).unwrap_or_default();
    if !(1..=TIMEOUT_MAX).contains(&seconds) {
        let why = format!("the timeout value must be between 1 and {TIMEOUT_MAX} seconds");
        errors.invalid(&path.child("timeoutSeconds"), seconds, why);
    }

    let versions = items(webhook, "/admissionReviewVersions");
    if versions.is_empty() {
        errors.required(&path.child("admissionReviewVersions"), "must specify one of v1, v1beta1");
    } else if !versions.iter().any(|version| version == "v1" || version == "v1beta1") {
        let why = "must include at least one of v1, v1beta1";
        errors.invalid(&path.child("admissionReviewVersions"), Value::from(versions), why);
    }

    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(label_selector) = webhook.get(field) {
            selector::validate(label_selector, &path.child(field), errors);
        }
    }

    let conditions = path.child("matchConditions");
    expression::conditions(
        items(webhook, "/matchConditions"),
        &expression::variables::admission(),
        &conditions,
        errors,
    );

    parts::client(&webhook["clientConfig"], &path.child("clientConfig"), errors);

    let rules = path.child("rules");
    for (index, rule) in items(webhook, "/rules").iter().enumerate() {
        parts::rule(rule, &rules.index(index), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_invalid_webhooks() {
        let check = |change: Value, expect: &[&str]| {
            let mut webhook = json!({
                "name": "a.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": { "service": { "name": "a", "namespace": "b" } },
                "rules": [{ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"] }],
            });
            for (field, value) in change.as_object().unwrap() {
                webhook[field] = value.clone();
            }
            let mut object = json!({ "kind": "MutatingWebhookConfiguration", "webhooks": [webhook] });
            MUTATING.default(&mut object);
            let mut errors = Errors::new();
            validate(&object, &mut errors);
            assert_eq!(errors.0.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), expect, "{change}");
        };

        check(json!({}), &[]);
        check(json!({ "name": "a" }), &["webhooks[0].name"]);
        check(json!({ "sideEffects": "Some" }), &["webhooks[0].sideEffects"]);
        check(json!({ "timeoutSeconds": 31 }), &["webhooks[0].timeoutSeconds"]);
        check(json!({ "admissionReviewVersions": ["v2"] }), &["webhooks[0].admissionReviewVersions"]);

        let condition = json!({ "name": "a", "expression": "object." });
        check(json!({ "matchConditions": [condition] }), &["webhooks[0].matchConditions[0].expression"]);
        check(json!({ "clientConfig": {} }), &["webhooks[0].clientConfig"]);
        check(json!({ "clientConfig": { "url": "http://a" } }), &["webhooks[0].clientConfig.url"]);

        let rule =
            json!({ "operations": ["*", "CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"] });
        check(json!({ "rules": [rule] }), &["webhooks[0].rules[0].operations"]);

        let selector = json!({ "matchExpressions": [{ "key": "a", "operator": "Is" }] });
        let at = "webhooks[0].objectSelector.matchExpressions[0].operator";
        check(json!({ "objectSelector": selector }), &[at]);
    }
}
