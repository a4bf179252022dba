//! Validation of client configurations and rules, shared by webhooks, admission policies and CRDs. Field paths and
//! messages match upstream.

use std::collections::BTreeSet;

use api_json::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::super::read::{items, text};
use crate::field::{Errors, Path};
use crate::names;

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

/// Validates the URL or Service of a webhook's `clientConfig`.
pub(crate) fn client(client: &Value, path: &Path<'_>, errors: &mut Errors) {
    let address = text(client, "/url");
    let service = client.get("service").filter(|service| service.is_object());
    match (client["url"].is_null(), service) {
        (true, None) | (false, Some(_)) => errors.required(path, "exactly one of url or service is required"),
        (false, None) => url(address, &path.child("url"), errors),
        (true, Some(given)) => self::service(given, &path.child("service"), errors),
    }
}

/// Returns whether a base64 CA bundle is empty or has a PEM certificate.
pub(crate) fn is_bundle(bundle: &str) -> bool {
    let has_certificate = |pem: Vec<u8>| String::from_utf8_lossy(&pem).contains("-----BEGIN CERTIFICATE-----");
    bundle.is_empty() || STANDARD.decode(bundle).is_ok_and(has_certificate)
}

fn url(address: &str, path: &Path<'_>, errors: &mut Errors) {
    const FORM: &str = "desired format: https://host[/path]";
    let Some((scheme, rest)) = address.split_once("://") else {
        return errors.required(path, format!("url must be a valid URL: {FORM}"));
    };
    if scheme != "https" {
        errors.invalid(path, scheme, format!("'https' is the only allowed URL scheme; {FORM}"));
    }

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = rest.split('/').next().unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if host.is_empty() {
        errors.invalid(path, host, format!("host must be specified; {FORM}"));
    }

    let unwanted = [(user, "user information is"), (fragment, "fragments are"), (query, "query parameters are")];
    for (given, what) in unwanted.iter().filter(|(given, _)| !given.is_empty()) {
        errors.invalid(path, *given, format!("{what} not permitted in the URL"));
    }
}

fn service(service: &Value, path: &Path<'_>, errors: &mut Errors) {
    for field in ["name", "namespace"] {
        if text(service, &format!("/{field}")).is_empty() {
            errors.required(&path.child(field), "");
        }
    }

    let port = service.get("port").and_then(Value::as_i64).unwrap_or(443);
    if !(1..=65535).contains(&port) {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&path.child("port"), port, why);
    }

    let given = text(service, "/path");
    let path = path.child("path");
    if ["", "/"].contains(&given) {
        return;
    }

    if !given.starts_with('/') {
        errors.invalid(&path, given, "must start with a '/'");
    }

    let steps = given.trim_start_matches(|letter| letter != '/');
    let steps = steps.strip_prefix('/').unwrap_or_default();
    for (index, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        match step {
            "" => errors.invalid(&path, given, format!("segment[{index}] may not be empty")),
            _ => names::dns1123_subdomain(step)
                .into_iter()
                .for_each(|why| errors.invalid(&path, given, format!("segment[{index}]: {why}"))),
        }
    }
}

/// Validates the operations, resources and scope of a rule.
pub(crate) fn rule(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (field, what) in
        [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions"), ("resources", "")]
    {
        let given = items(rule, &format!("/{field}"));
        let path = path.child(field);
        if given.is_empty() {
            errors.required(&path, "");
        }
        if given.len() > 1 && !what.is_empty() && given.iter().any(|value| value == "*") {
            errors.invalid(&path, Value::from(given), format!("if '*' is present, must not specify other {what}"));
        }

        for (index, value) in given.iter().filter_map(Value::as_str).enumerate() {
            if field == "operations" && !OPERATIONS.contains(&value) {
                errors.not_supported(&path.index(index), value, OPERATIONS);
            } else if value.is_empty() && field != "apiGroups" {
                errors.required(&path.index(index), "");
            }
        }
    }

    resources(items(rule, "/resources"), &path.child("resources"), errors);

    let scope = text(rule, "/scope");
    if !["*", "Cluster", "Namespaced"].contains(&scope) {
        errors.not_supported(&path.child("scope"), scope, &["*", "Cluster", "Namespaced"]);
    }
}

/// Rejects resources that a wildcard in the same list already covers.
fn resources(all: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut wildcard_resources = BTreeSet::new();
    let mut wildcard_subresources = BTreeSet::new();
    let names: Vec<&str> = all.iter().filter_map(Value::as_str).collect();
    // As upstream, a wildcard covers only the entries after it.
    for (index, name) in names.iter().enumerate().filter(|(_, name)| **name != "*/*") {
        let Some((resource, subresource)) = name.split_once('/') else { continue };
        if wildcard_resources.contains(resource) {
            errors.invalid(&path.index(index), *name, format!("if '{resource}/*' is present, must not specify {name}"));
        }
        if wildcard_subresources.contains(subresource) {
            errors.invalid(
                &path.index(index),
                *name,
                format!("if '*/{subresource}' is present, must not specify {name}"),
            );
        }

        if subresource == "*" {
            wildcard_resources.insert(resource);
        }
        if resource == "*" {
            wildcard_subresources.insert(subresource);
        }
    }

    if names.len() > 1 && names.contains(&"*/*") {
        errors.invalid(path, Value::from(all), "if '*/*' is present, must not specify other resources");
    }
    if names.contains(&"*") && names.iter().any(|name| *name != "*" && !name.contains('/')) {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, Value::from(all), why);
    }
}
