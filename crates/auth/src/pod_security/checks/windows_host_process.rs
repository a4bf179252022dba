//! Forbids Windows HostProcess containers.

use api_views::Pod;

use super::helpers::{containers_where, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "windowsHostProcess", since: &[(0, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let by_pod = pod.spec().security_context().windows_options().host_process();
    let offenders = containers_where(pod, |container| container.security_context().windows_options().host_process());

    let setters = setters(by_pod, &offenders)?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation { reason: "hostProcess", detail })
}
