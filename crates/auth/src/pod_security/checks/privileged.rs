//! Forbids privileged containers.

use api_views::Pod;

use super::helpers::{containers_where, listed};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "privileged", since: &[(0, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let offenders = containers_where(pod, |container| container.security_context().privileged());
    if offenders.is_empty() {
        return None;
    }

    let detail = format!("{} must not set securityContext.privileged=true", listed(&offenders));
    Some(Violation { reason: "privileged", detail })
}
