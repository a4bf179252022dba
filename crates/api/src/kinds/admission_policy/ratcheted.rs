//! Checks of policies and bindings that stored ones may fail. See [`crate::kinds::Hooks::validate_ratcheted`].

use std::collections::BTreeSet;

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::read::{items, text};
use crate::kinds::workload::STATUS;
use crate::names;

/// Validates a policy or a binding.
pub(super) fn check(object: &Value, errors: &mut Errors) {
    let spec = &object["spec"];
    let path = Path::new("spec");
    param_kind(&spec["paramKind"], &path.child("paramKind"), errors);

    for matcher in ["matchConstraints", "matchResources"] {
        let path = path.child(matcher);
        for list in ["resourceRules", "excludeResourceRules"] {
            for (index, rule) in items(&spec[matcher][list], "").iter().enumerate() {
                resource_names(rule, &path.child(list).index(index).child("resourceNames"), errors);
            }
        }
    }

    status(object, errors);
}

fn status(policy: &Value, errors: &mut Errors) {
    let path = STATUS.child("typeChecking");
    let list = path.child("expressionWarnings");
    for (index, warning) in items(policy, "/status/typeChecking/expressionWarnings").iter().enumerate() {
        for field in ["warning", "fieldRef"].into_iter().filter(|field| text(&warning[field], "").trim().is_empty()) {
            errors.required(&list.index(index).child(field), "");
        }
    }

    crate::condition::validate(policy, errors);
}

/// Checks the syntax of the fields that are set.
fn param_kind(kind: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut report = |field: &str, value: &str, prefix: &str, problems: Vec<String>| {
        if !value.is_empty() && !problems.is_empty() {
            errors.invalid(&path.child(field), value, format!("{prefix}{}", problems.join(",")));
        }
    };

    let api_version = text(kind, "/apiVersion");
    let name = text(kind, "/kind");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    report("apiVersion", group, "", names::dns1123_subdomain(group));
    match version {
        "" => report("apiVersion", api_version, "", vec!["version must be specified".to_owned()]),
        _ => report("apiVersion", version, "", names::dns1035_label(version)),
    }

    report(
        "kind",
        name,
        "may have mixed case, but should otherwise match: ",
        names::dns1035_label(&name.to_lowercase()),
    );
}

fn resource_names(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut seen = BTreeSet::new();
    for (index, name) in items(rule, "/resourceNames").iter().filter_map(Value::as_str).enumerate() {
        for why in names::path_segment(name) {
            errors.invalid(&path.index(index), name, why);
        }
        if !seen.insert(name) {
            errors.duplicate(&path.index(index), name);
        }
    }
}
