//! Requires `runAsNonRoot: true`.

use api_views::Pod;

use super::helpers::{containers_where, has_user_namespace, listed, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "runAsNonRoot",
    since: &[(0, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Pod) -> Option<Violation> {
    let violation = |detail| Some(Violation { reason: "runAsNonRoot != true", detail });
    let pod_setting = pod.spec().security_context().run_as_non_root_opt();

    let offenders =
        containers_where(pod, |container| container.security_context().run_as_non_root_opt() == Some(false));
    if let Some(setters) = setters(pod_setting == Some(false), &offenders) {
        return violation(format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }

    let unset = containers_where(pod, |container| container.security_context().run_as_non_root_opt().is_none());
    if pod_setting == Some(true) || unset.is_empty() {
        return None;
    }
    violation(format!("pod or {} must set securityContext.runAsNonRoot=true", listed(&unset)))
}
