//! Helpers for the checks: iterating over a pod's containers and naming them in messages.

use std::collections::BTreeSet;

use api::kinds::read::{items, text};
use api_json::Value;

/// Returns all containers of a pod, in the order used in messages.
pub(super) fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    lists.into_iter().flat_map(|list| items(pod, list))
}

/// Returns the names of the containers that satisfy `holds`.
pub(super) fn names<'a>(pod: &'a Value, mut holds: impl FnMut(&'a Value) -> bool) -> Vec<&'a str> {
    containers(pod).filter(|container| holds(container)).map(|container| text(container, "/name")).collect()
}

/// Returns the value at a pointer, treating null as absent.
pub(super) fn given<'a>(object: &'a Value, pointer: &str) -> Option<&'a Value> {
    object.pointer(pointer).filter(|value| !value.is_null())
}

/// Returns whether the pod is for Windows, where some fields do not apply.
pub(super) fn is_windows(pod: &Value) -> bool {
    text(pod, "/spec/os/name") == "windows"
}

/// Returns whether the pod uses a user namespace.
pub(super) fn has_user_namespace(pod: &Value) -> bool {
    pod.pointer("/spec/hostUsers") == Some(&Value::Bool(false))
}

/// Picks the singular or the plural.
pub(super) fn plural<'a>(one: &'a str, several: &'a str, count: usize) -> &'a str {
    if count == 1 { one } else { several }
}

/// Formats `"a", "b"`.
pub(super) fn quoted<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{item}\"")).collect();
    items.join(", ")
}

/// Formats a set as `"a", "b"`.
pub(super) fn each(items: &BTreeSet<&str>) -> String {
    quoted(items.iter().copied())
}

/// Formats `container "a"` or `containers "a", "b"`.
pub(super) fn listed(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names.iter().copied()))
}

/// Formats what sets a field, such as `pod and container "a"`. Returns `None` if nothing does.
pub(super) fn setters(pod: bool, containers: &[&str]) -> Option<String> {
    let parts = [pod.then(|| "pod".to_owned()), (!containers.is_empty()).then(|| listed(containers))];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(" and "))
}
