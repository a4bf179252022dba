//! Validation of pods and pod specs, with upstream's field paths and messages.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/>.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;

use super::super::read::{entries, is_true, items, text};
use crate::field::{Errors, Path};
use crate::meta;

mod certificates;
mod container;
mod env;
mod mount;
mod os;
pub(in crate::kinds) mod primitives;
mod probe;
pub(super) mod profiles;
pub(super) mod ratcheted;
pub(in crate::kinds) mod remote;
pub(in crate::kinds) mod resources;
pub(in crate::kinds) mod scheduling;
mod security;
pub(in crate::kinds) mod volume;

use container::check_image_whitespace;
pub(in crate::kinds) use primitives::qualified;
pub(super) use primitives::{address, subdomain};
use scheduling::tolerations;

/// Pod-wide context for validating parts of a spec.
struct Scope<'a> {
    spec: &'a Value,
    /// The pod, or `None` in a template.
    pod: Option<&'a Value>,
    /// The valid volumes, by name.
    volumes: BTreeMap<&'a str, &'a Value>,
    /// The names in `resourceClaims`.
    claims: BTreeSet<&'a str>,
    /// `terminationGracePeriodSeconds`.
    grace: Option<i64>,
}

/// The annotation that marks a mirror pod. Its value is the static pod's UID on its node.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// The annotation that ranks the pods of a ReplicaSet for scale-down.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

const POLICIES: &[&str] = &["Always", "OnFailure", "Never"];

const DNS_POLICIES: &[&str] = &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];

/// Maximum number of nameservers.
const NAMESERVERS_MAX: usize = 3;

/// Maximum number of search domains.
const SEARCHES_MAX: usize = 32;

/// Maximum length of the space-separated search list.
const SEARCH_CHARACTERS_MAX: usize = 2048;

/// Validates a pod.
pub(super) fn pod(pod: &Value, errors: &mut Errors) {
    annotations(pod, &Path::new("metadata").child("annotations"), errors);

    let path = Path::new("spec");
    let none = Value::Null;
    let body = pod.get("spec").unwrap_or(&none);
    spec(body, Some(pod), &path, errors);

    if text(body, "/serviceAccountName").is_empty() {
        no_tokens(body, &path, errors);
    }

    for list in ["containers", "initContainers"] {
        let path = path.child(list);
        for (index, one) in items(body, &format!("/{list}")).iter().enumerate() {
            check_image_whitespace(one, &path.index(index), errors);
        }
    }
}

/// Runs the checks that apply only on create.
pub(super) fn new(pod: &Value, errors: &mut Errors) {
    let path = Path::new("spec");
    if pod.pointer("/spec/ephemeralContainers").is_some() {
        errors.forbidden(&path.child("ephemeralContainers"), "cannot be set on create");
    }
    if !text(pod, "/spec/nodeName").is_empty() && !items(pod, "/spec/schedulingGates").is_empty() {
        errors.forbidden(&path.child("nodeName"), "cannot be set until all schedulingGates have been cleared");
    }
    profiles::check_against_fields(pod, &path, errors);
}

/// Validates the well-known annotations of a pod or template.
pub(super) fn annotations(owner: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(value) = meta::annotation(owner, MIRROR).filter(|_| text(owner, "/spec/nodeName").is_empty()) {
        errors.invalid(&path.key(MIRROR), value, "must set spec.nodeName if mirror pod annotation is set");
    }

    let is_invalid_cost = |text: &&str| text.parse::<i32>().is_err() || text.starts_with('+') || is_padded(text);
    if let Some(value) = meta::annotation(owner, DELETION_COST).filter(is_invalid_cost) {
        errors.invalid(&path.key(DELETION_COST), value, "must be a 32bit integer");
    }
}

/// Returns whether a number is not in canonical form, such as `007` or `-0`.
fn is_padded(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    (digits.len() > 1 && digits.starts_with('0')) || text == "-0"
}

/// Rejects projected service account tokens, for a pod that has no service account.
fn no_tokens(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("volumes");
    for (index, volume) in items(spec, "/volumes").iter().enumerate() {
        let path = list.index(index);
        let source = "serviceAccountToken";
        let path = path.child("projected");
        let sources = items(volume, "/projected/sources");
        let path = path.child("sources");
        for (index, _) in sources.iter().enumerate().filter(|(_, one)| one.get(source).is_some()) {
            let why = "must not be specified when serviceAccountName is not set";
            errors.forbidden(&path.index(index).child(source), why);
        }
    }
}

/// Validates the spec of a pod, or of a template if `pod` is `None`.
pub(super) fn spec(spec: &Value, pod: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    let grace = spec.get("terminationGracePeriodSeconds").and_then(Value::as_i64);
    if grace.is_none() {
        errors.required(&path.child("terminationGracePeriodSeconds"), "");
    }

    // Containers refer to volumes and claims by name, so those are validated first.
    let volumes = volume::all(spec, pod, &path.child("volumes"), errors);
    let claims = resources::pod_claims(spec, &path.child("resourceClaims"), errors);
    let scope = Scope { spec, pod, volumes, claims, grace };

    container::all(&scope, path, errors);
    resources::of_pod(spec, &path.child("resources"), errors);
    host_ports(&scope, path, errors);
    primitives::choice(text(spec, "/restartPolicy"), POLICIES, &path.child("restartPolicy"), errors);
    primitives::choice(text(spec, "/dnsPolicy"), DNS_POLICIES, &path.child("dnsPolicy"), errors);

    let selector = spec.get("nodeSelector").and_then(Value::as_object);
    crate::object_meta::check_labels(selector, &path.child("nodeSelector"), errors);
    security::of_pod(spec, &path.child("securityContext"), errors);
    scheduling::affinity(spec, &path.child("affinity"), errors);
    dns_config(spec, &path.child("dnsConfig"), errors);
    gates(spec, path, errors);
    scheduling::spread(spec, pod.is_some(), &path.child("topologySpreadConstraints"), errors);
    security::user_namespace(spec, path, errors);
    env::file_volumes(spec, path, errors);

    names(spec, path, errors);
    remaining_fields(spec, path, errors);
}

/// Fields that hold a name, and whether it is a DNS subdomain rather than a label.
const NAMES: &[(&str, bool)] = &[
    ("serviceAccountName", true),
    ("nodeName", true),
    ("hostname", false),
    ("subdomain", false),
    ("priorityClassName", true),
    ("runtimeClassName", true),
];

fn names(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (field, is_subdomain) in NAMES {
        let value = spec.get(*field).and_then(Value::as_str);
        // `runtimeClassName` is a pointer upstream, so an empty string there is a value, and an invalid one.
        let Some(value) = value.filter(|value| !value.is_empty() || *field == "runtimeClassName") else { continue };
        let check = if *is_subdomain { primitives::subdomain } else { primitives::label };
        check(value, &path.child(field), errors);
    }
}

/// Validates the deadline, tolerations, host aliases, preemption policy, overhead and OS.
fn remaining_fields(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(seconds) = spec.get("activeDeadlineSeconds").and_then(Value::as_i64) {
        primitives::within(seconds, (1, i64::from(i32::MAX)), &path.child("activeDeadlineSeconds"), errors);
    }

    tolerations(items(spec, "/tolerations"), &path.child("tolerations"), errors);
    host_aliases(spec, &path.child("hostAliases"), errors);
    if let Some(policy) = spec.get("preemptionPolicy").and_then(Value::as_str) {
        primitives::choice(policy, &["PreemptLowerPriority", "Never"], &path.child("preemptionPolicy"), errors);
    }

    if spec.get("overhead").is_some() {
        let overhead = entries(spec, "/overhead");
        let path = path.child("overhead");
        // Upstream validates the overhead as a list of limits, which shows in the path.
        resources::amounts(overhead, resources::container_name, &path.child("limits"), errors);
    }

    if spec.get("os").is_some() {
        let path = path.child("os");
        match text(spec, "/os/name") {
            "" => errors.required(&path.child("name"), ""),
            "linux" | "windows" => {}
            other => errors.not_supported(&path, other, &["linux", "windows"]),
        }
    }
}

/// With host networking, `hostPort` must equal `containerPort`. A template may leave it unset.
fn host_ports(scope: &Scope<'_>, path: &Path<'_>, errors: &mut Errors) {
    if !is_true(scope.spec, "/hostNetwork") {
        return;
    }

    let path = path.child("containers");
    for (index, container) in items(scope.spec, "/containers").iter().enumerate() {
        let path = path.index(index);
        let path = path.child("ports");
        for (index, port) in items(container, "/ports").iter().enumerate() {
            let number = |field: &str| port.get(field).and_then(Value::as_i64).unwrap_or_default();
            let host_port = number("hostPort");
            let container_port = number("containerPort");
            if host_port != container_port && (scope.pod.is_some() || host_port != 0) {
                let why = "must match `containerPort` when `hostNetwork` is true";
                errors.invalid(&path.index(index).child("hostPort"), host_port, why);
            }
        }
    }
}

fn dns_config(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let config = spec.get("dnsConfig");
    let list = |name: &str| config.map_or(&[][..], |config| items(config, &format!("/{name}")));
    let servers = list("nameservers");

    if text(spec, "/dnsPolicy") == "None" {
        if config.is_none() {
            return errors.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
        }
        if servers.is_empty() {
            let why = "must provide at least one DNS nameserver when `dnsPolicy` is None";
            return errors.required(&path.child("nameservers"), why);
        }
    }

    let field = path.child("nameservers");
    if servers.len() > NAMESERVERS_MAX {
        errors.invalid(&field, servers.to_vec(), format!("must not have more than {NAMESERVERS_MAX} nameservers"));
    }
    for (index, server) in servers.iter().enumerate() {
        primitives::address(server.as_str().unwrap_or_default(), &field.index(index), errors);
    }

    searches(list("searches"), &path.child("searches"), errors);
    for (index, option) in list("options").iter().enumerate() {
        if text(option, "/name").is_empty() {
            errors.required(&path.child("options").index(index), "must not be empty");
        }
    }
}

fn searches(searches: &[Value], path: &Path<'_>, errors: &mut Errors) {
    if searches.len() > SEARCHES_MAX {
        errors.invalid(path, searches.to_vec(), format!("must not have more than {SEARCHES_MAX} search paths"));
    }

    let domains: Vec<&str> = searches.iter().filter_map(Value::as_str).collect();
    if domains.join(" ").len() > SEARCH_CHARACTERS_MAX {
        let limit = SEARCH_CHARACTERS_MAX;
        let why = format!("must not have more than {limit} characters (including spaces) in the search list");
        errors.invalid(path, searches.to_vec(), why);
    }

    for (index, domain) in domains.into_iter().enumerate().filter(|(_, domain)| *domain != ".") {
        let domain = domain.strip_suffix('.').unwrap_or(domain);
        search(domain, &path.index(index), errors);
    }
}

/// Validates a search domain: a DNS subdomain whose labels may contain or start with underscores.
fn search(domain: &str, path: &Path<'_>, errors: &mut Errors) {
    const WHY: &str = r"a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')";
    let edge = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_valid = |label: &str| {
        let label = label.strip_prefix('_').unwrap_or(label);
        label.starts_with(edge) && label.ends_with(edge) && label.chars().all(|c| edge(c) || c == '-' || c == '_')
    };

    if domain.len() > crate::names::SUBDOMAIN_MAX {
        errors.invalid(path, domain, format!("must be no more than {} characters", crate::names::SUBDOMAIN_MAX));
    }
    if !domain.split('.').all(is_valid) {
        errors.invalid(path, domain, WHY);
    }
}

fn gates(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let list = path.child("readinessGates");
    for (index, gate) in items(spec, "/readinessGates").iter().enumerate() {
        primitives::qualified(text(gate, "/conditionType"), &list.index(index).child("conditionType"), errors);
    }

    let list = path.child("schedulingGates");
    let gates = items(spec, "/schedulingGates");
    let mut seen = BTreeSet::new();
    for (index, gate) in gates.iter().enumerate() {
        let name = text(gate, "/name");
        primitives::qualified(name, &list.index(index), errors);
        if !seen.insert(name) {
            errors.duplicate(&list.index(index), name);
        }
    }
}

fn host_aliases(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    for (index, alias) in items(spec, "/hostAliases").iter().enumerate() {
        let path = path.index(index);
        primitives::address(text(alias, "/ip"), &path.child("ip"), errors);
        let list = path.child("hostnames");
        for (index, name) in items(alias, "/hostnames").iter().enumerate() {
            primitives::subdomain(name.as_str().unwrap_or_default(), &list.index(index), errors);
        }
    }
}

#[cfg(test)]
mod tests;

/// Reports each of `fields` that is missing or empty.
pub(in crate::kinds) fn required(source: &Value, fields: &[&str], path: &Path<'_>, errors: &mut Errors) {
    let empty = |field: &&&str| match source.get(**field) {
        Some(Value::String(text)) => text.is_empty(),
        Some(Value::Array(list)) => list.is_empty(),
        other => other.is_none(),
    };
    for field in fields.iter().filter(empty) {
        errors.required(&path.child(field), "");
    }
}
