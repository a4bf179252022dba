//! Validation of pod status updates.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use std::collections::HashSet;

use api_json::Value;

use super::super::super::read::{indexed, items, text};
use super::super::features::restarts_all;
use super::super::validate;
use crate::field::{Errors, Path};

const STATUS: Path<'static> = Path::new("status");

/// Built-in condition types, which are not validated as qualified names.
const SYSTEM: &[&str] = &["PodScheduled", "Ready", "Initialized"];

/// The container status lists, each with a restart policy that overrides the pod's.
const LISTS: &[(&str, Option<&str>)] =
    &[("containerStatuses", None), ("initContainerStatuses", None), ("ephemeralContainerStatuses", Some("Never"))];

/// Validates a status update.
pub(super) fn check(new: &Value, old: &Value, errors: &mut Errors) {
    super::annotations(new, old, errors);
    conditions(new, errors);

    let nominated = text(new, "/status/nominatedNodeName");
    if !nominated.is_empty() && nominated != text(old, "/status/nominatedNodeName") {
        let path = STATUS.child("nominatedNodeName");
        validate::subdomain(nominated, &path, errors);
        if !text(old, "/spec/nodeName").is_empty() {
            errors.forbidden(&path, "may not be set on pods that are already bound to a node");
        }
    }

    let class = text(new, "/status/qosClass");
    if class != text(old, "/status/qosClass") {
        errors.invalid(&STATUS.child("qosClass"), class, "field is immutable");
    }

    for (list, policy) in LISTS {
        restarts(new, old, list, policy.unwrap_or(text(old, "/spec/restartPolicy")), errors);
    }

    addresses(new, errors);
    errors.ratchet(super::reported::check, new, Some(old));
}

fn conditions(new: &Value, errors: &mut Errors) {
    let path = STATUS.child("conditions");
    for (index, condition) in items(new, "/status/conditions").iter().enumerate() {
        let name = text(condition, "/type");
        if !SYSTEM.contains(&name) {
            // The capital is upstream's.
            validate::qualified(name, &path.index(index).child("Type"), errors);
        }
    }
}

/// Checks that a terminated container that cannot restart stays terminated.
fn restarts(new: &Value, old: &Value, list: &str, policy: &str, errors: &mut Errors) {
    let pointer = format!("/status/{list}");
    let path = STATUS.child(list);
    if policy == "Always" || (list != "ephemeralContainerStatuses" && restarts_all(old)) {
        return;
    }

    let containers = if list == "initContainerStatuses" { "/spec/initContainers" } else { "/spec/containers" };
    let containers = indexed(items(old, containers), "/name");
    let statuses = indexed(items(new, &pointer), "/name");

    for (index, before) in items(old, &pointer).iter().enumerate() {
        let Some(terminated) = before.pointer("/state/terminated") else { continue };
        let failed = terminated.get("exitCode").and_then(Value::as_i64).unwrap_or_default() != 0;
        let name = text(before, "/name");
        if (failed && policy == "OnFailure") || containers.get(name).copied().is_some_and(restarts_itself) {
            continue;
        }

        if statuses.get(name).is_some_and(|after| after.pointer("/state/terminated").is_none()) {
            errors.forbidden(&path.index(index).child("state"), "may not be transitioned to non-terminated state");
        }
    }
}

/// Returns whether a container has its own restart policy or rules that can restart it.
fn restarts_itself(container: &Value) -> bool {
    matches!(text(container, "/restartPolicy"), "Always" | "OnFailure")
        || !items(container, "/restartPolicyRules").is_empty()
}

/// Checks that there is at most one IP per family, and that `hostIP` is the first of `hostIPs`.
fn addresses(new: &Value, errors: &mut Errors) {
    for (single, list) in [("hostIP", "hostIPs"), ("podIP", "podIPs")] {
        let path = STATUS.child(list);
        let all = items(new, &format!("/status/{list}"));
        let Some(first) = all.first().map(|entry| text(entry, "/ip")) else { continue };
        if single == "hostIP" && text(new, "/status/hostIP") != first {
            errors.invalid(&path.index(0).child("ip"), first, "must be equal to `hostIP`");
        }

        let mut seen = HashSet::new();
        for (index, entry) in all.iter().enumerate() {
            validate::address(text(entry, "/ip"), &path.index(index), errors);
            if !seen.insert(entry) {
                errors.duplicate(&path.index(index), entry.clone());
            }
        }

        let ipv6_count = all.iter().filter(|entry| text(entry, "/ip").contains(':')).count();
        if ipv6_count > 1 || all.len() - ipv6_count > 1 {
            errors.invalid(&path, all.to_vec(), "may specify no more than one IP for each IP family");
        }
    }
}
