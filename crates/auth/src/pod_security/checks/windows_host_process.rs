//! Forbids Windows HostProcess containers.

use api::kinds::read::is_true;
use api_json::Value;

use super::helpers::{names, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "windowsHostProcess", since: &[(0, test)], overrides: "" };

fn test(pod: &Value) -> Option<Violation> {
    let bad = names(pod, |container| is_true(container, "/securityContext/windowsOptions/hostProcess"));
    let setters = setters(is_true(pod, "/spec/securityContext/windowsOptions/hostProcess"), &bad)?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation { reason: "hostProcess", detail })
}
