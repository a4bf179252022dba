//! Preflight checks of containerd and runc.

use container_runtime::HostPart;

use super::inspect::version;
use super::{Check, Host};
use health_checks::{CheckResult, fail, ok};

/// The oldest supported containerd version.
const CONTAINERD_OLDEST: (u64, u64) = (1, 6);

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Host>] = &[
    Check { name: "containerd", evaluate: containerd },
    Check { name: "runc", evaluate: |host| host.tried(HostPart::OciRuntime).or_else(|| runc(host)) },
];

fn containerd(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }

    let program = host.program("containerd");
    match (program, program.and_then(version), &host.containerd) {
        (Some(text), Some(found), _) if found < CONTAINERD_OLDEST => {
            fail(text, "install containerd 1.6 or newer: apt-get install -y containerd")
        }
        // The binary may be outside `PATH`, or in another container.
        (program, _, Ok(())) => ok(program.unwrap_or("its socket accepts connections")),
        (None, _, Err(why)) => {
            fail(format!("not installed; {why}"), "apt-get install -y containerd, or start mesh with --no-pods")
        }
        (Some(_), _, Err(why)) => {
            fail(why.clone(), "systemctl enable --now containerd, or set its socket with --containerd-socket")
        }
    }
}

fn runc(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }

    match host.program("runc") {
        Some(text) => ok(text),
        None => fail("not installed", "apt-get install -y runc (crun does not support hybrid cgroup v1 and v2 setups)"),
    }
}
