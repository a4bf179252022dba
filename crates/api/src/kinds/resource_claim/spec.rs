//! Validation of a ResourceClaim's spec.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::collections::BTreeSet;

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::device::{
    LIST_MAX, bounded, configs, distinct, fully_qualified, label, qualified, selectors, tolerations,
};
use crate::kinds::read::{entries, items, text};
use crate::names;

const MODES: &[&str] = &["All", "ExactCount"];

/// Maximum number of subrequests in `firstAvailable`.
const ALTERNATIVES_MAX: usize = 8;

/// The names of requests, and of subrequests as `<request>/<subrequest>`.
pub(super) type Names = BTreeSet<String>;

pub(super) fn spec(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let devices = path.child("devices");
    let known = names_of(spec);

    let path = devices.child("requests");
    let all = bounded(items(spec, "/devices/requests"), LIST_MAX, &path, errors);
    for (index, entry) in all.iter().enumerate() {
        request(entry, &path.index(index), errors);
    }
    distinct(all.iter().map(|entry| text(entry, "/name")), &path, errors);

    let path = devices.child("constraints");
    let all = bounded(items(spec, "/devices/constraints"), LIST_MAX, &path, errors);
    for (index, entry) in all.iter().enumerate() {
        constraint(entry, &known, &path.index(index), errors);
    }

    let path = devices.child("config");
    let all = items(spec, "/devices/config");
    configs(all, LIST_MAX, &path, errors);
    for (index, entry) in all.iter().take(LIST_MAX).enumerate() {
        request_refs(entry, &known, &path.index(index), errors);
    }
}

/// Returns the names by which a claim's requests can be referenced.
pub(super) fn names_of(spec: &Value) -> Names {
    let mut known = Names::new();
    for entry in items(spec, "/devices/requests") {
        let name = text(entry, "/name");
        known.insert(name.to_owned());
        known.extend(
            items(entry, "/firstAvailable").iter().map(|alternative| format!("{name}/{}", text(alternative, "/name"))),
        );
    }

    known
}

/// Checks that the `requests` of a constraint or configuration are unique requests of the claim.
pub(super) fn request_refs(of: &Value, known: &Names, path: &Path<'_>, errors: &mut Errors) {
    let path = path.child("requests");
    let all = bounded(items(of, "/requests"), LIST_MAX, &path, errors);
    for (index, name) in all.iter().filter_map(Value::as_str).enumerate() {
        reference(name, known, &path.index(index), errors);
    }
    distinct(all.iter().filter_map(Value::as_str), &path, errors);
}

/// Validates a reference to a request or subrequest.
pub(super) fn reference(name: &str, known: &Names, path: &Path<'_>, errors: &mut Errors) {
    const WHY: &str =
        "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    if name.split('/').count() <= 2 {
        for part in name.split('/') {
            label(part, path, errors);
        }
    }

    if !known.contains(name) {
        errors.invalid(path, name, WHY);
    }
}

fn constraint(entry: &Value, known: &Names, path: &Path<'_>, errors: &mut Errors) {
    const NONE: &str =
        r#"exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set"#;
    request_refs(entry, known, path, errors);

    let named = ["matchAttribute", "distinctAttribute"].into_iter().find_map(|field| Some((field, entry.get(field)?)));
    match named {
        Some((field, name)) => fully_qualified(name.as_str().unwrap_or_default(), &path.child(field), errors),
        None => errors.required(path, NONE),
    }
}

fn request(request: &Value, path: &Path<'_>, errors: &mut Errors) {
    const WHY: &str = "exactly one of `exactly` or `firstAvailable` is required";
    label(text(request, "/name"), &path.child("name"), errors);

    let alternatives = items(request, "/firstAvailable");
    match (request.get("exactly"), alternatives.is_empty()) {
        (None, true) => errors.required(path, WHY),
        (Some(_), false) => errors.invalid(path, Value::Null, format!("{WHY}, but multiple fields are set")),
        (Some(exactly), true) => device(exactly, &path.child("exactly"), errors),
        (None, false) => {
            let path = path.child("firstAvailable");
            let alternatives = bounded(alternatives, ALTERNATIVES_MAX, &path, errors);
            for (index, alternative) in alternatives.iter().enumerate() {
                let path = path.index(index);
                label(text(alternative, "/name"), &path.child("name"), errors);
                device(alternative, &path, errors);
            }
            distinct(alternatives.iter().map(|alternative| text(alternative, "/name")), &path, errors);
        }
    }
}

fn device(request: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("deviceClassName");
    match text(request, "/deviceClassName") {
        "" => errors.required(&at, ""),
        name => names::dns1123_subdomain(name).into_iter().for_each(|why| errors.invalid(&at, name, why)),
    }

    selectors(items(request, "/selectors"), &path.child("selectors"), errors);

    let count = request.get("count").and_then(Value::as_i64).unwrap_or_default();
    match text(request, "/allocationMode") {
        "ExactCount" if count <= 0 => errors.invalid(&path.child("count"), count, "must be greater than zero"),
        "All" if count != 0 => {
            errors.invalid(&path.child("count"), count, "must not be specified when allocationMode is 'All'");
        }
        "ExactCount" | "All" => {}
        alternative => errors.not_supported(&path.child("allocationMode"), alternative, MODES),
    }

    tolerations(items(request, "/tolerations"), &path.child("tolerations"), errors);
    let capacity = path.child("capacity");
    let path = capacity.child("requests");
    for (name, _) in entries(request, "/capacity/requests") {
        qualified(name, &path, errors);
    }
}
