//! Allows only the safe sysctls, which affect nothing outside the pod.

use api::safe_sysctls::is_safe_in;
use api_views::Pod;

use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "sysctls",
    since: &[
        (0, |pod| test(pod, 0)),
        (27, |pod| test(pod, 27)),
        (29, |pod| test(pod, 29)),
        (32, |pod| test(pod, 32)),
        (37, |pod| test(pod, 37)),
    ],
    overrides: "",
};

fn test(pod: &Pod, minor: u32) -> Option<Violation> {
    let requested = pod.spec().security_context().sysctls().iter().map(|sysctl| sysctl.name());
    let forbidden: Vec<&str> = requested.filter(|name| !is_safe_in(name, minor)).collect();
    if forbidden.is_empty() {
        return None;
    }

    Some(Violation { reason: "forbidden sysctls", detail: forbidden.join(", ") })
}
