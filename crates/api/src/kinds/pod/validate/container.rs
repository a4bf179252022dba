//! Validation of regular, init (including sidecar) and ephemeral containers.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#Container>.

use std::collections::BTreeSet;

use api_json::Value;

use super::super::super::read::{items, text};
use super::primitives::{self, choice, label, port_number, present};
use super::{Scope, env, mount, probe, resources, security};
use crate::field::{Errors, Path};
use crate::kinds::port::port_name;

const PULL_POLICIES: &[&str] = &["Always", "IfNotPresent", "Never"];

const MESSAGE_POLICIES: &[&str] = &["File", "FallbackToLogsOnError"];

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

const RESTART_POLICIES: &[&str] = &["Always", "Never", "OnFailure"];

/// Maximum number of exit codes in a restart rule.
const EXIT_CODES_MAX: usize = 255;

/// Maximum number of restart rules per container.
const RULES_MAX: usize = 20;

/// Fields forbidden in ephemeral containers.
const NOT_EPHEMERAL: &[&str] = &[
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
];

/// Fields forbidden in init containers that are not sidecars.
const ONLY_RUNNING: &[&str] = &["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"];

/// The container names seen so far.
type Names<'a> = BTreeSet<&'a str>;

/// Validates all containers of a spec.
pub(super) fn all(scope: &Scope<'_>, path: &Path<'_>, errors: &mut Errors) {
    let mut names = Names::new();
    regular(scope, &mut names, &path.child("containers"), errors);
    initial(scope, &mut names, &path.child("initContainers"), errors);
    ephemeral(scope, &mut names, &path.child("ephemeralContainers"), errors);
}

/// Validates `containers`, and adds their names to `names`.
fn regular<'a>(scope: &Scope<'a>, names: &mut Names<'a>, path: &Path<'_>, errors: &mut Errors) {
    let containers = items(scope.spec, "/containers");
    if containers.is_empty() {
        return errors.required(path, "");
    }

    for (index, container) in containers.iter().enumerate() {
        let path = path.index(index);
        common(scope, container, &path, errors);
        unique(container, names, &path, errors);
        probe::all(scope, container, &path, errors);
        restart_policy(container, RESTART_POLICIES, &path, errors);
    }

    host_ports(containers, path, errors);
}

/// Validates `initContainers`, and adds their names to `names`. Only a sidecar may have probes and hooks.
fn initial<'a>(scope: &Scope<'a>, names: &mut Names<'a>, path: &Path<'_>, errors: &mut Errors) {
    for (index, container) in items(scope.spec, "/initContainers").iter().enumerate() {
        let list = path;
        let path = list.index(index);
        common(scope, container, &path, errors);
        restart_policy(container, RESTART_POLICIES, &path, errors);
        unique(container, names, &path, errors);

        // Init containers run one at a time, so their host ports cannot conflict with each other.
        host_ports(std::slice::from_ref(container), list, errors);

        if text(container, "/restartPolicy") == "Always" {
            probe::all(scope, container, &path, errors);
            continue;
        }

        for field in ONLY_RUNNING.iter().filter(|field| container.get(**field).is_some()) {
            let why = "may not be set for init containers without restartPolicy=Always";
            errors.forbidden(&path.child(field), why);
        }
    }
}

/// Validates `ephemeralContainers`, and adds their names to `names`.
fn ephemeral<'a>(scope: &Scope<'a>, names: &mut Names<'a>, path: &Path<'_>, errors: &mut Errors) {
    const WHY: &str = "cannot be set for an Ephemeral Container";
    // Copied before any ephemeral container is added, because one cannot be the target of another.
    let others = names.clone();
    for (index, container) in items(scope.spec, "/ephemeralContainers").iter().enumerate() {
        let path = path.index(index);
        common(scope, container, &path, errors);
        check_image_whitespace(container, &path, errors);
        unique(container, names, &path, errors);

        let target = text(container, "/targetContainerName");
        if !target.is_empty() && !others.contains(target) {
            errors.not_found(&path.child("targetContainerName"), target);
        }

        let is_set = |field: &&&str| container.get(**field).is_some_and(|value| !is_empty(value));
        for field in NOT_EPHEMERAL.iter().filter(is_set) {
            errors.forbidden(&path.child(field), WHY);
        }

        let list = path.child("volumeMounts");
        for (index, mount) in items(container, "/volumeMounts").iter().enumerate() {
            for field in
                ["subPath", "subPathExpr"].into_iter().filter(|field| mount.get(field).is_some_and(|value| value != ""))
            {
                errors.forbidden(&list.index(index).child(field), WHY);
            }
        }
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.is_empty(),
        Value::Array(list) => list.is_empty(),
        other => other.is_null(),
    }
}

/// Rejects whitespace around the image name. Templates have always been exempt from this check.
pub(super) fn check_image_whitespace(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let image = text(container, "/image");
    if image.trim().len() != image.len() {
        errors.invalid(&path.child("image"), image, "must not have leading or trailing whitespace");
    }
}

fn unique<'a>(container: &'a Value, names: &mut Names<'a>, path: &Path<'_>, errors: &mut Errors) {
    let name = text(container, "/name");
    if !name.is_empty() && !names.insert(name) {
        errors.duplicate(&path.child("name"), name);
    }
}

/// Validates the fields that regular, init and ephemeral containers share.
fn common(scope: &Scope<'_>, container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let name = text(container, "/name");
    match name {
        "" => errors.required(&path.child("name"), ""),
        name => label(name, &path.child("name"), errors),
    }

    present(text(container, "/image"), &path.child("image"), errors);
    let policy = text(container, "/terminationMessagePolicy");
    choice(policy, MESSAGE_POLICIES, &path.child("terminationMessagePolicy"), errors);

    ports(container, &path.child("ports"), errors);
    env::variables(container, &path.child("env"), errors);
    env::sources(container, &path.child("envFrom"), errors);
    mount::mounts(scope, container, &path.child("volumeMounts"), errors);
    mount::devices(scope, container, &path.child("volumeDevices"), errors);

    choice(text(container, "/imagePullPolicy"), PULL_POLICIES, &path.child("imagePullPolicy"), errors);
    resources::of_container(&scope.claims, container, &path.child("resources"), errors);
    resources::resize_policy(scope.spec, container, &path.child("resizePolicy"), errors);
    security::of_container(scope.spec, container, &path.child("securityContext"), errors);
}

fn ports(container: &Value, path: &Path<'_>, errors: &mut Errors) {
    let mut names = BTreeSet::new();
    for (index, port) in items(container, "/ports").iter().enumerate() {
        let path = path.index(index);
        let name = text(port, "/name");
        let problems = port_name(name);
        match name {
            "" => {}
            _ if !problems.is_empty() => primitives::all(problems, name, &path.child("name"), errors),
            _ if !names.insert(name) => errors.duplicate(&path.child("name"), name),
            _ => {}
        }

        let number = |field: &str| port.get(field).and_then(Value::as_i64).unwrap_or_default();
        match number("containerPort") {
            0 => errors.required(&path.child("containerPort"), ""),
            given => port_number(given, &path.child("containerPort"), errors),
        }
        match number("hostPort") {
            0 => {}
            given => port_number(given, &path.child("hostPort"), errors),
        }

        choice(text(port, "/protocol"), PROTOCOLS, &path.child("protocol"), errors);
    }
}

/// Checks that no two of these containers use the same host port.
fn host_ports(containers: &[Value], path: &Path<'_>, errors: &mut Errors) {
    let mut taken = BTreeSet::new();
    for (index, container) in containers.iter().enumerate() {
        let path = path.index(index);
        let path = path.child("ports");
        for (index, port) in items(container, "/ports").iter().enumerate() {
            let number = port.get("hostPort").and_then(Value::as_i64).unwrap_or_default();
            let host_port = format!("{}/{}/{number}", text(port, "/protocol"), text(port, "/hostIP"));
            if number != 0 && taken.contains(&host_port) {
                errors.duplicate(&path.index(index).child("hostPort"), host_port);
            } else {
                taken.insert(host_port);
            }
        }
    }
}

/// Validates a container's restart policy and the restart rules that take precedence over it.
fn restart_policy(container: &Value, allowed: &[&str], path: &Path<'_>, errors: &mut Errors) {
    primitives::optional(container.get("restartPolicy"), allowed, &path.child("restartPolicy"), errors);

    let rules = items(container, "/restartPolicyRules");
    let list = path.child("restartPolicyRules");
    if rules.is_empty() {
        return;
    }

    if container.get("restartPolicy").is_none() {
        errors.required(&path.child("restartPolicy"), "must specify restartPolicy when restart rules are used");
    }
    if rules.len() > RULES_MAX {
        errors.too_many(&list, rules.len(), RULES_MAX);
    }

    for (index, rule) in rules.iter().enumerate() {
        let path = list.index(index);
        choice(text(rule, "/action"), &["Restart", "RestartAllContainers"], &path.child("action"), errors);
        exit_codes(rule, &path.child("exitCodes"), errors);
    }
}

fn exit_codes(rule: &Value, path: &Path<'_>, errors: &mut Errors) {
    if rule.get("exitCodes").is_none() {
        return errors.required(path, "must be specified");
    }

    choice(text(rule, "/exitCodes/operator"), &["In", "NotIn"], &path.child("operator"), errors);
    let count = items(rule, "/exitCodes/values").len();
    if count > EXIT_CODES_MAX {
        errors.too_many(&path.child("values"), count, EXIT_CODES_MAX);
    }
}
