//! Requires a seccomp profile on the pod or on every container.

use api_views::Pod;

use super::helpers::{containers_where, is_windows, listed};
use super::seccomp_profile::{self, REASON, by_fields};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "seccompProfile_restricted",
    since: &[(19, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: seccomp_profile::ID,
};

fn test(pod: &Pod) -> Option<Violation> {
    if let Some(violation) = by_fields(pod) {
        return Some(violation);
    }
    if pod.spec().security_context().seccomp_profile_opt().is_some() {
        return None;
    }

    let unset = containers_where(pod, |container| container.security_context().seccomp_profile_opt().is_none());
    if unset.is_empty() {
        return None;
    }

    let unset = listed(&unset);
    let detail =
        format!(r#"pod or {unset} must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#);
    Some(Violation { reason: REASON, detail })
}
