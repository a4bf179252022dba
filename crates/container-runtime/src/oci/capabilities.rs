//! Computes a container's Linux capabilities. See capabilities(7).

use std::collections::BTreeSet;

use tracing::warn;

use crate::Security;
use crate::linux::host::Host;

/// The name that stands for every capability.
const ALL: &str = "ALL";

/// The default capabilities, without `CAP_`. The same as in containerd and Docker.
const DEFAULTS: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "FSETID",
    "FOWNER",
    "MKNOD",
    "NET_RAW",
    "SETGID",
    "SETUID",
    "SETFCAP",
    "SETPCAP",
    "NET_BIND_SERVICE",
    "SYS_CHROOT",
    "KILL",
    "AUDIT_WRITE",
];

/// Returns the sorted capabilities, with `CAP_`. Those that the host lacks are left out.
pub(super) fn resolve(security: &Security, host: &Host) -> Vec<String> {
    let added = normalize(&security.add_capabilities);
    let dropped = normalize(&security.drop_capabilities);

    // As in containerd, a name overrides `ALL`, and otherwise dropping overrides adding.
    let is_granted = |name: &str| {
        if dropped.contains(name) {
            return false;
        }
        if added.contains(name) {
            return true;
        }
        !dropped.contains(ALL) && (added.contains(ALL) || DEFAULTS.contains(&name))
    };

    let granted = host.capabilities().iter().filter(|name| security.privileged || is_granted(name));
    let mut granted: Vec<String> = granted.map(|name| format!("CAP_{name}")).collect();
    granted.sort();
    granted
}

/// Returns capability names in upper case and without the `CAP_` prefix. Warns about unknown ones.
fn normalize(names: &[String]) -> BTreeSet<String> {
    let mut normalized = BTreeSet::new();

    for name in names {
        let upper = name.to_uppercase();
        let plain = upper.strip_prefix("CAP_").unwrap_or(&upper);

        // The API accepts any name, and runc ignores unknown ones, so published manifests contain misspellings.
        if plain != ALL && !Host::is_capability(plain) {
            warn!(capability = name, "ignoring an unknown capability");
        }
        normalized.insert(plain.to_owned());
    }

    normalized
}
