//! Helpers for the checks: iterating over a pod's containers and naming them in messages.

use api_views::{Container, Pod};

/// Returns all containers of a pod, in the order used in messages.
pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec();
    // An ephemeral container has every field of a regular one.
    let ephemeral = spec.ephemeral_containers().iter().map(|container| Container::of(container.as_value()));
    spec.init_containers().iter().chain(spec.containers()).chain(ephemeral)
}

/// Returns the names of the containers that satisfy `predicate`.
pub(super) fn containers_where<'a>(pod: &'a Pod, mut predicate: impl FnMut(&'a Container) -> bool) -> Vec<&'a str> {
    containers(pod).filter(|container| predicate(container)).map(Container::name).collect()
}

/// Returns whether the pod is for Windows, where some fields do not apply.
pub(super) fn is_windows(pod: &Pod) -> bool {
    pod.spec().os().name() == "windows"
}

/// Returns whether the pod uses a user namespace.
pub(super) fn has_user_namespace(pod: &Pod) -> bool {
    pod.spec().host_users_opt() == Some(false)
}

/// Picks the singular or the plural.
pub(super) fn plural<'a>(singular: &'a str, plural: &'a str, count: usize) -> &'a str {
    if count == 1 { singular } else { plural }
}

/// Formats `"a", "b"`.
pub(super) fn quoted<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{item}\"")).collect();
    items.join(", ")
}

/// Formats `container "a"` or `containers "a", "b"`.
pub(super) fn listed(names: &[&str]) -> String {
    format!("{} {}", plural("container", "containers", names.len()), quoted(names.iter().copied()))
}

/// Formats what sets a field, such as `pod and container "a"`. Returns `None` if nothing does.
pub(super) fn setters(by_pod: bool, containers: &[&str]) -> Option<String> {
    match (by_pod, containers) {
        (false, []) => None,
        (false, _) => Some(listed(containers)),
        (true, []) => Some("pod".to_owned()),
        (true, _) => Some(format!("pod and {}", listed(containers))),
    }
}
