//! Requires `allowPrivilegeEscalation: false`.

use api_views::Pod;

use super::helpers::{containers_where, is_windows, listed};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "allowPrivilegeEscalation",
    since: &[(8, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Pod) -> Option<Violation> {
    let offenders =
        containers_where(pod, |container| container.security_context().allow_privilege_escalation_opt() != Some(false));
    if offenders.is_empty() {
        return None;
    }

    let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", listed(&offenders));
    Some(Violation { reason: "allowPrivilegeEscalation != false", detail })
}
