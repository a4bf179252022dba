//! Requires dropping all capabilities, and allows adding only `NET_BIND_SERVICE`.

use api_views::Pod;

use super::capabilities::{self, added};
use super::helpers::{containers_where, is_windows, listed};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "capabilities_restricted",
    since: &[(22, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: capabilities::ID,
};

fn test(pod: &Pod) -> Option<Violation> {
    let offenders = containers_where(pod, |container| {
        let dropped = container.security_context().capabilities().drop();
        !dropped.iter().any(|name| name == "ALL")
    });

    let mut details = Vec::new();
    if !offenders.is_empty() {
        details.push(format!(r#"{} must set securityContext.capabilities.drop=["ALL"]"#, listed(&offenders)));
    }
    details.extend(added(pod, &["NET_BIND_SERVICE"]));
    if details.is_empty() {
        return None;
    }

    Some(Violation { reason: "unrestricted capabilities", detail: details.join("; ") })
}
