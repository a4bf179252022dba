//! Forbids adding capabilities beyond the default set.

use std::collections::BTreeSet;

use api_views::Pod;

use super::helpers::{containers_where, listed, quoted};
use super::{Check, Violation};

pub(super) const ID: &str = "capabilities_baseline";

pub(super) const CHECK: Check = Check { id: ID, since: &[(0, test)], overrides: "" };

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

fn test(pod: &Pod) -> Option<Violation> {
    let detail = added(pod, &DEFAULT_CAPABILITIES)?;
    Some(Violation { reason: "non-default capabilities", detail })
}

/// Describes the containers that add a capability outside `allowed`.
pub(super) fn added(pod: &Pod, allowed: &[&str]) -> Option<String> {
    let mut capabilities = BTreeSet::new();
    let offenders = containers_where(pod, |container| {
        let added = container.security_context().capabilities().add().iter().filter_map(|name| name.as_str());
        let forbidden: Vec<&str> = added.filter(|name| !allowed.contains(name)).collect();
        capabilities.extend(forbidden.iter().copied());
        !forbidden.is_empty()
    });
    if offenders.is_empty() {
        return None;
    }

    Some(format!(
        "{} must not include {} in securityContext.capabilities.add",
        listed(&offenders),
        quoted(capabilities)
    ))
}
