//! Forbids a custom SELinux user or role, and allows only the container types.

use std::collections::BTreeSet;

use api_views::{Pod, SELinuxOptions};

use super::helpers::{containers, containers_where, plural, quoted, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "seLinuxOptions",
    since: &[(0, |pod| test(pod, &TYPES[..4])), (31, |pod| test(pod, &TYPES))],
    overrides: "",
};

/// The allowed types. The last one is allowed only since 1.31.
const TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

fn test(pod: &Pod, allowed: &[&str]) -> Option<Violation> {
    let is_forbidden = |options: &SELinuxOptions| {
        !allowed.contains(&options.type_()) || !options.user().is_empty() || !options.role().is_empty()
    };
    let pod_options = pod.spec().security_context().se_linux_options();
    let offenders = containers_where(pod, |container| is_forbidden(container.security_context().se_linux_options()));
    let setters = setters(is_forbidden(pod_options), &offenders)?;

    let mut all_options = vec![pod_options];
    all_options.extend(containers(pod).map(|container| container.security_context().se_linux_options()));
    let types: BTreeSet<&str> =
        all_options.iter().map(|options| options.type_()).filter(|name| !allowed.contains(name)).collect();

    let mut problems = Vec::new();
    if !types.is_empty() {
        problems.push(format!("{} {}", plural("type", "types", types.len()), quoted(types)));
    }
    if all_options.iter().any(|options| !options.user().is_empty()) {
        problems.push("user may not be set".to_owned());
    }
    if all_options.iter().any(|options| !options.role().is_empty()) {
        problems.push("role may not be set".to_owned());
    }

    let detail = format!("{setters} set forbidden securityContext.seLinuxOptions: {}", problems.join("; "));
    Some(Violation { reason: "seLinuxOptions", detail })
}
