//! Requires a seccomp profile on the pod or on every container.

use api_json::Value;

use super::helpers::{is_windows, listed, names};
use super::seccomp_profile::{self, REASON, by_fields, profile};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "seccompProfile_restricted",
    since: &[(19, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: seccomp_profile::ID,
};

fn test(pod: &Value) -> Option<Violation> {
    if let Some(violation) = by_fields(pod) {
        return Some(violation);
    }
    if pod.pointer("/spec/securityContext").and_then(profile).is_some() {
        return None;
    }
    let unset = names(pod, |container| container.pointer("/securityContext").and_then(profile).is_none());
    let who = listed(&unset);
    let detail =
        format!(r#"pod or {who} must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#);
    (!unset.is_empty()).then_some(Violation { reason: REASON, detail })
}
