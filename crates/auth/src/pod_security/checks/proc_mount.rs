//! Requires the default `/proc` masks. `baseline` exempts pods that use a user namespace.

use std::collections::BTreeSet;

use api_views::Pod;

use super::helpers::{containers, has_user_namespace, listed, quoted};
use super::{Check, Violation};

pub(super) const BASELINE: Check = Check {
    id: "procMount",
    since: &[(0, test), (35, |pod| if has_user_namespace(pod) { None } else { test(pod) })],
    overrides: "",
};

pub(super) const RESTRICTED: Check = Check { id: "procMount_restricted", since: &[(35, test)], overrides: BASELINE.id };

fn test(pod: &Pod) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let mut offenders = Vec::new();
    for container in containers(pod) {
        if let Some(mount_type) = container.security_context().proc_mount_opt()
            && mount_type != "Default"
        {
            types.insert(mount_type);
            offenders.push(container.name());
        }
    }
    if offenders.is_empty() {
        return None;
    }

    let detail = format!("{} must not set securityContext.procMount to {}", listed(&offenders), quoted(types));
    Some(Violation { reason: "procMount", detail })
}
