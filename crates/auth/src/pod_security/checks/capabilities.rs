//! Forbids adding capabilities beyond the default set.

use std::collections::BTreeSet;

use api::kinds::read::items;
use api_json::Value;

use super::helpers::{each, listed, names};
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

fn test(pod: &Value) -> Option<Violation> {
    let detail = added(pod, &DEFAULT_CAPABILITIES)?;
    Some(Violation { reason: "non-default capabilities", detail })
}

/// Describes the containers that add a capability outside `allowed`.
pub(super) fn added(pod: &Value, allowed: &[&str]) -> Option<String> {
    let mut others = BTreeSet::new();
    let bad = names(pod, |container| {
        let added = items(container, "/securityContext/capabilities/add").iter().filter_map(Value::as_str);
        let added: Vec<&str> = added.filter(|one| !allowed.contains(one)).collect();
        others.extend(added.iter().copied());
        !added.is_empty()
    });
    let (containers, others) = (listed(&bad), each(&others));
    (!bad.is_empty()).then(|| format!("{containers} must not include {others} in securityContext.capabilities.add"))
}
