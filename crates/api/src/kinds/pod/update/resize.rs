//! Validation of in-place pod resizes.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/resize-container-resources/>.

use api_json::Value;

use super::super::super::read::{entries, items, text};
use super::super::{qos, validate};
use super::{CONTAINERS, SPEC};
use crate::field::{Errors, Path};
use crate::meta;

/// Validates a resize. Only CPU and memory may change, and the QoS class must stay the same.
pub(super) fn check(new: &Value, old: &Value, errors: &mut Errors) {
    let unsupported = match old {
        _ if meta::annotation(old, validate::MIRROR).is_some() => Some("static pods cannot be resized"),
        _ if text(old, "/spec/os/name") == "windows" => Some("windows pods cannot be resized"),
        _ => None,
    };
    if let Some(why) = unsupported {
        // Upstream returns this error alone.
        errors.0.clear();
        return errors.forbidden(&Path::new(""), why);
    }

    // The status of a pod from an earlier release may have the wrong class, if its pod-level resources are empty.
    if ![text(old, "/status/qosClass"), qos::class(old)].contains(&qos::class(new)) {
        let class = text(new, "/status/qosClass");
        errors.invalid(&SPEC, class, "Pod QOS Class may not change as a result of resizing");
    }

    let running = items(old, "/status/containerStatuses").iter().find(|one| one.pointer("/state/running").is_some());
    // A kubelet that can resize reports the resources of each running container.
    if running.is_some_and(|status| status.get("resources").is_none()) {
        errors.forbidden(&SPEC, "Pod running on node without support for resize");
    }

    pod_level(&new["spec"], &old["spec"], errors);

    // Both lists are checked before returning, so that each reports its errors.
    if CONTAINERS.map(|list| same_order(new, old, list, errors)).contains(&false) {
        return;
    }

    for list in ["initContainers", "containers"] {
        for (index, (after, before)) in pairs(new, old, list) {
            none_removed(after, before, "resource", &SPEC.child(list).index(index).child("resources"), errors);
        }
    }

    for (_, (after, before)) in pairs(new, old, "containers") {
        if !only_resized(after, before) {
            errors.forbidden(&SPEC, "only cpu and memory resources are mutable");
        }
    }

    for (index, (after, before)) in pairs(new, old, "initContainers") {
        init_container(after, before, &SPEC.child("initContainers").index(index), errors);
    }
}

/// Returns the new and old version of each container in a list.
fn pairs<'a>(
    new: &'a Value,
    old: &'a Value,
    list: &str,
) -> impl Iterator<Item = (usize, (&'a Value, &'a Value))> + use<'a> {
    let pointer = format!("/spec/{list}");
    items(new, &pointer).iter().zip(items(old, &pointer)).enumerate()
}

fn pod_level(new: &Value, old: &Value, errors: &mut Errors) {
    let path = SPEC.child("resources");
    none_removed(new, old, "pod-level resource", &path, errors);
    if !fixed_amounts(new).eq(fixed_amounts(old)) {
        errors.forbidden(&SPEC, "only cpu and memory resources are mutable at pod-level");
    }
}

/// Checks that a list has the same containers in the same order, and returns whether it does.
fn same_order(new: &Value, old: &Value, list: &str, errors: &mut Errors) -> bool {
    let pointer = format!("/spec/{list}");
    let path = SPEC.child(list);
    if items(new, &pointer).len() != items(old, &pointer).len() {
        errors.forbidden(&path, format!("{list} may not be added or removed on resize"));
        return false;
    }

    let mut same = true;
    for (index, _) in pairs(new, old, list).filter(|(_, (after, before))| after["name"] != before["name"]) {
        errors.forbidden(&path.index(index).child("name"), format!("{list} may not be renamed or reordered on resize"));
        same = false;
    }
    same
}

fn init_container(new: &Value, old: &Value, path: &Path<'_>, errors: &mut Errors) {
    if !only_resized(new, old) {
        errors.forbidden(path, "only cpu and memory resources for init or sidecar containers are mutable");
    }

    let restarts = items(new, "/resizePolicy").iter().any(|policy| policy["restartPolicy"] == "RestartContainer");
    if restarts && text(new, "/restartPolicy") != "Always" && new != old {
        errors
            .forbidden(path, "non-sidecar init containers with a resize policy of RestartContainer cannot be resized");
    }
}

/// Checks that a container or pod spec keeps all of its requests and limits.
fn none_removed(new: &Value, old: &Value, what: &str, path: &Path<'_>, errors: &mut Errors) {
    for part in ["requests", "limits"] {
        let mut before = old["resources"][part].as_object().into_iter().flatten();
        if before.any(|(name, _)| new["resources"][part].get(name).is_none()) {
            errors.forbidden(&path.child(part), format!("{what} {part} cannot be removed"));
        }
    }
}

/// Returns whether two versions of a container differ only in CPU and memory. The subresource has already reset the
/// fields that are not compared here.
fn only_resized(new: &Value, old: &Value) -> bool {
    let same = |list: &&str| items(new, list) == items(old, list);
    fixed_amounts(new).eq(fixed_amounts(old)) && ["/resources/claims", "/resizePolicy"].iter().all(same)
}

/// Returns the requests and limits of a container or pod spec that cannot be resized.
fn fixed_amounts(owner: &Value) -> impl Iterator<Item = (&'static str, &str, &Value)> {
    let of = move |part| entries(owner, part).map(move |(name, amount)| (part, name, amount));
    let all = ["/resources/requests", "/resources/limits"].into_iter().flat_map(of);
    all.filter(|(_, name, _)| !matches!(*name, "cpu" | "memory"))
}
