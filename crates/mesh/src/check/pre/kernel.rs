//! Preflight checks of kernel features and of this process's privileges.

use container_runtime::HostPart;

use super::inspect::version;
use super::{Check, Host};
use health_checks::{CheckResult, fail, ok, warn};

/// The oldest tested kernel, which is that of Debian 11.
const KERNEL_OLDEST: (u64, u64) = (5, 10);

/// Recommended minimum of inotify instances per user. All pods share them.
const INOTIFY_RECOMMENDED: u64 = 256;

/// The node MTU needed to carry a 1280-byte pod packet with IPv6, UDP and QUIC headers. Below it, non-TCP IPv6 traffic
/// between pods is lost.
const MTU_RECOMMENDED: u32 = 1366;

/// The minimum MTU that QUIC requires of every path, including IPv6 and UDP headers.
const MTU_MIN: u32 = 1248;

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Host>] = &[
    Check { name: "user", evaluate: user },
    Check { name: "kernel", evaluate: kernel },
    Check { name: "control groups", evaluate: |host| needs_trial(host, HostPart::Cgroups) },
    Check { name: "packet filter", evaluate: |host| needs_trial(host, HostPart::Nftables) },
    Check { name: "veth", evaluate: |host| needs_trial(host, HostPart::Veth) },
    Check { name: "tun", evaluate: |host| needs_trial(host, HostPart::Tun) },
    Check { name: "overlay", evaluate: |host| host.tried(HostPart::Snapshotter).or_else(|| overlay(host)) },
    Check { name: "capabilities", evaluate: capabilities },
    Check { name: "inotify", evaluate: inotify },
    Check { name: "firewall", evaluate: |host| host.firewall.as_ref()?.evaluate() },
    Check { name: "forwarding", evaluate: forwarding },
    Check { name: "mtu", evaluate: mtu },
];

fn user(host: &Host) -> Option<CheckResult> {
    match (host.root, host.runs_pods) {
        (true, _) => ok("root"),
        (false, false) => ok("not root, which is fine with --no-pods"),
        (false, true) => fail("not root", "run mesh with sudo, or pass --no-pods to serve only the API"),
    }
}

fn kernel(host: &Host) -> Option<CheckResult> {
    match version(&host.kernel) {
        Some(version) if version >= KERNEL_OLDEST => ok(host.kernel.clone()),
        _ => warn(host.kernel.clone(), "Mesh is tested on Linux 5.10 and later: apt-get install -y linux-image-amd64"),
    }
}

/// Returns the result for a part that can only be checked by trying it.
fn needs_trial(host: &Host, part: HostPart) -> Option<CheckResult> {
    let fix = if host.root { "run this check again" } else { "run this check again as root" };

    if !host.runs_pods {
        return None;
    }

    match &host.trial {
        Ok(_) => host.tried(part).or_else(|| fail("not checked: timed out", fix)),
        Err(error) => fail(format!("not checked: {error:#}"), fix),
    }
}

fn overlay(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }
    if host.overlay {
        return ok("overlayfs is available");
    }

    fail("the kernel does not support overlayfs", "container images need overlayfs: modprobe overlay")
}

fn capabilities(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }
    if host.sys_resource {
        return ok("CAP_SYS_RESOURCE is available");
    }

    warn(
        "CAP_SYS_RESOURCE is missing",
        "without it, mesh cannot raise resource limits or protect pods from the OOM killer; in Docker, \
         add --cap-add SYS_RESOURCE",
    )
}

fn inotify(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }

    let message = format!("{} instances per user", host.inotify);
    if host.inotify >= INOTIFY_RECOMMENDED {
        return ok(message);
    }
    warn(message, "all pods share this limit: sysctl -w fs.inotify.max_user_instances=8192")
}

fn forwarding(host: &Host) -> Option<CheckResult> {
    // The `firewall` check covers the rules of ufw and firewalld.
    if !host.runs_pods || host.firewall.is_some() {
        return None;
    }

    let pods = host.ranges.as_ref().ok()?.pods.iter().find(|range| range.addr().is_ipv4())?;
    if !host.forward_drops {
        return ok("forwarded packets are allowed");
    }

    warn(
        "the FORWARD chain drops packets by default (dockerd sets this policy)",
        format!(
            "with Docker, mesh allows pod traffic in the DOCKER-USER chain; with another firewall, run `nft \
             insert rule ip filter FORWARD ip saddr {pods} accept` and `nft insert rule ip filter FORWARD ip \
             daddr {pods} ct state established,related accept`"
        ),
    )
}

fn mtu(host: &Host) -> Option<CheckResult> {
    let Some((device, mtu)) = host.device.as_ref() else {
        return warn("no default route", "set the address that other nodes can reach with --advertise IP");
    };

    let message = format!("{device} has an MTU of {mtu}");
    let fix =
        format!("pod traffic needs an MTU of at least {MTU_RECOMMENDED} between nodes: ip link set {device} mtu 1500");
    match *mtu {
        MTU_RECOMMENDED.. => ok(message),
        _ if !host.runs_pods => ok(message),
        MTU_MIN.. => warn(message, fix),
        _ => fail(message, fix),
    }
}
