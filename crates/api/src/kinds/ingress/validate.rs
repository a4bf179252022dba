//! Validation of Ingresses, with upstream's messages.

use std::net::IpAddr;

use api_json::Value;

use super::CLASS_ANNOTATION;
use crate::field::{Errors, Path};
use crate::kinds::ingress_class::check_reference;
use crate::kinds::port;
use crate::kinds::read::{items, text};
use crate::{address, meta, names};

const SPEC: Path<'static> = Path::new("spec");
const PATH_TYPES: &[&str] = &["Exact", "ImplementationSpecific", "Prefix"];
const ABSOLUTE: &str = "must be an absolute path";

/// Sequences forbidden in `Exact` and `Prefix` paths, because they make the path ambiguous.
const FORBIDDEN_SEQUENCES: &[&str] = &["//", "/./", "/../", "%2f", "%2F"];
const FORBIDDEN_SUFFIXES: &[&str] = &["/..", "/."];

/// Validates an Ingress.
pub(super) fn ingress(ingress: &Value, errors: &mut Errors) {
    let class = ingress.pointer("/spec/ingressClassName").and_then(Value::as_str);
    // As upstream, this applies only on create, so that existing objects can still be updated.
    let is_new = text(ingress, "/metadata/resourceVersion").is_empty();
    if is_new
        && let Some(class) = class
        && let Some(annotation) = meta::annotation(ingress, CLASS_ANNOTATION)
        && annotation != class
    {
        let path = Path::new("annotations");
        errors.invalid(
            &path.child(CLASS_ANNOTATION),
            annotation,
            "must match `ingressClassName` when both are specified",
        );
    }

    let backend = ingress.pointer("/spec/defaultBackend").filter(|backend| backend.is_object());
    let rules = items(ingress, "/spec/rules");
    match backend {
        Some(given) => check_backend(given, &SPEC.child("defaultBackend"), errors),
        None if rules.is_empty() => {
            let rules = ingress.pointer("/spec/rules").cloned().unwrap_or_default();
            errors.invalid(&SPEC, rules, "either `defaultBackend` or `rules` must be specified");
        }
        None => {}
    }

    let path = SPEC.child("rules");
    for (index, rule) in rules.iter().enumerate() {
        check_rule(rule, &path.index(index), errors);
    }

    let path = SPEC.child("tls");
    for (index, tls) in items(ingress, "/spec/tls").iter().enumerate() {
        check_tls(tls, &path.index(index), errors);
    }

    if let Some(class) = class {
        let path = SPEC.child("ingressClassName");
        for message in names::dns1123_subdomain(class) {
            errors.invalid(&path, class, message);
        }
    }
}

fn check_host(host: &str, path: &Path<'_>, errors: &mut Errors) {
    let messages =
        if host.contains('*') { names::wildcard_dns1123_subdomain(host) } else { names::dns1123_subdomain(host) };
    for message in messages {
        errors.invalid(path, host, message);
    }
}

fn check_rule(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    let host = text(rule, "/host");
    let at = path.child("host");
    if host.parse::<IpAddr>().is_ok() {
        errors.invalid(&at, host, "must be a DNS name, not an IP address");
    }
    if !host.is_empty() {
        check_host(host, &at, errors);
    }

    let Some(http) = rule.get("http").filter(|http| http.is_object()) else { return };
    let path = path.child("http");
    let path = path.child("paths");
    let paths = items(http, "/paths");
    if paths.is_empty() {
        errors.required(&path, "");
    }
    for (index, http_path) in paths.iter().enumerate() {
        check_path(http_path, &path.index(index), errors);
    }
}

fn check_path(http_path: &Value, path: &Path<'_>, errors: &mut Errors) {
    let url_path = text(http_path, "/path");
    let at = path.child("path");
    let type_at = path.child("pathType");

    match http_path.get("pathType").and_then(Value::as_str) {
        None => errors.required(&type_at, "pathType must be specified"),
        Some("Exact" | "Prefix") => {
            if !url_path.starts_with('/') {
                errors.invalid(&at, url_path, ABSOLUTE);
            }
            for part in FORBIDDEN_SEQUENCES.iter().filter(|part| url_path.contains(**part)) {
                errors.invalid(&at, url_path, format!("must not contain '{part}'"));
            }
            for end in FORBIDDEN_SUFFIXES.iter().filter(|end| url_path.ends_with(**end)) {
                errors.invalid(&at, url_path, format!("cannot end with '{end}'"));
            }
        }
        Some("ImplementationSpecific") => {
            if !url_path.is_empty() && !url_path.starts_with('/') {
                errors.invalid(&at, url_path, ABSOLUTE);
            }
        }
        Some(other) => errors.not_supported(&type_at, other, PATH_TYPES),
    }

    check_backend(http_path.get("backend").unwrap_or(&Value::Null), &path.child("backend"), errors);
}

fn check_backend(backend: &Value, path: &Path<'_>, errors: &mut Errors) {
    let part = |name: &str| backend.get(name).filter(|part| part.is_object());
    match (part("resource"), part("service")) {
        (Some(_), Some(_)) => errors.invalid(path, "", "cannot set both resource and service backends"),
        (Some(resource), None) => check_reference(resource, &path.child("resource"), errors),
        (None, Some(service)) => check_service(service, path, errors),
        (None, None) => errors.invalid(path, "", "resource or service backend is required"),
    }
}

fn check_service(service: &Value, path: &Path<'_>, errors: &mut Errors) {
    let at = path.child("service");
    let name = text(service, "/name");
    let name_at = at.child("name");
    let port_at = at.child("port");

    match name {
        "" => errors.required(&name_at, ""),
        name => names::dns1123_label(name).into_iter().for_each(|message| errors.invalid(&name_at, name, message)),
    }

    let number = service.pointer("/port/number").and_then(Value::as_i64).filter(|number| *number != 0);
    match (text(service, "/port/name"), number) {
        ("", None) => errors.required(path, "port name or number is required"),
        ("", Some(number)) => port::check_number(number, &port_at.child("number"), errors),
        (name, None) => {
            let at = port_at.child("name");
            for message in port::port_name(name) {
                errors.invalid(&at, name, message);
            }
        }
        _ => errors.invalid(path, "", "cannot set both port name & port number"),
    }
}

fn check_tls(tls: &Value, path: &Path<'_>, errors: &mut Errors) {
    let hosts = path.child("hosts");
    for (index, host) in items(tls, "/hosts").iter().enumerate() {
        check_host(host.as_str().unwrap_or_default(), &hosts.index(index), errors);
    }

    let secret = text(tls, "/secretName");
    let at = path.child("secretName");
    if !secret.is_empty() {
        for message in names::dns1123_subdomain(secret) {
            errors.invalid(&at, secret, message);
        }
    }
}

/// Validates an update of the status subresource.
pub(super) fn status(_: &str, new: &Value, _: &Value, errors: &mut Errors) {
    let path = Path::new("status");
    let path = path.child("loadBalancer");
    let path = path.child("ingress");
    for (index, point) in items(new, "/status/loadBalancer/ingress").iter().enumerate() {
        let ip = text(point, "/ip");
        let host = text(point, "/hostname");
        let at = path.index(index);

        if !ip.is_empty()
            && let Err(why) = address::ip(ip)
        {
            errors.invalid(&at.child("ip"), ip, why);
        }

        let at = at.child("hostname");
        if !host.is_empty() {
            for message in names::dns1123_subdomain(host) {
                errors.invalid(&at, host, message);
            }
        }
        if host.parse::<IpAddr>().is_ok() {
            errors.invalid(&at, host, "must be a DNS name, not an IP address");
        }
    }
}
