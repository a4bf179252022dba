//! Forbids `runAsUser: 0`.

use api_views::Pod;

use super::helpers::{containers_where, has_user_namespace, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "runAsUser",
    since: &[(23, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

fn test(pod: &Pod) -> Option<Violation> {
    let by_pod = pod.spec().security_context().run_as_user_opt() == Some(0);
    let offenders = containers_where(pod, |container| container.security_context().run_as_user_opt() == Some(0));

    let setters = setters(by_pod, &offenders)?;
    Some(Violation { reason: "runAsUser=0", detail: format!("{setters} must not set runAsUser=0") })
}
