//! Forbids privileged containers.

use api::kinds::read::is_true;
use api_json::Value;

use super::helpers::{listed, names};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "privileged", since: &[(0, test)], overrides: "" };

fn test(pod: &Value) -> Option<Violation> {
    let bad = names(pod, |container| is_true(container, "/securityContext/privileged"));
    let detail = format!("{} must not set securityContext.privileged=true", listed(&bad));
    (!bad.is_empty()).then_some(Violation { reason: "privileged", detail })
}
