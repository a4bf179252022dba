//! Preflight checks of kernel features and of this process's privileges.

use super::inspect::version;
use super::{Check, Host};
use crate::check::{CheckResult, fail, ok, warn};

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
    Check { name: "control groups", evaluate: cgroups },
    Check { name: "packet filter", evaluate: filter },
    Check { name: "tun", evaluate: tun },
    Check { name: "overlay", evaluate: overlay },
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
        Some(found) if found >= KERNEL_OLDEST => ok(host.kernel.clone()),
        _ => warn(host.kernel.clone(), "Mesh is tested on Linux 5.10 and later: apt-get install -y linux-image-amd64"),
    }
}

fn cgroups(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }
    let descriptions = host.controllers.iter().map(|(name, version)| match version {
        Some(version) => format!("{name} v{version}"),
        None => format!("no {name}"),
    });
    let message = descriptions.collect::<Vec<_>>().join(", ");
    match host.controllers.iter().all(|(_, version)| version.is_some()) {
        true => ok(message),
        false => fail(
            message,
            "pod resource limits need these cgroup controllers: mount -t cgroup2 none /sys/fs/cgroup, or boot \
             with cgroup_enable=memory swapaccount=1",
        ),
    }
}

fn filter(host: &Host) -> Option<CheckResult> {
    match &host.filter {
        _ if !host.runs_pods => None,
        Ok(()) => ok(host.program("nft").unwrap_or("nft")),
        Err(why) => {
            let fix =
                "Services need nftables: apt-get install -y nftables; modprobe nf_tables nft_chain_nat nft_numgen";
            fail(why.clone(), if host.root { fix } else { "run this check again as root" })
        }
    }
}

fn tun(host: &Host) -> Option<CheckResult> {
    match &host.tun {
        _ if !host.runs_pods => None,
        Ok(()) => ok("/dev/net/tun is available"),
        Err(why) => fail(
            why.clone(),
            "pod traffic between nodes needs TUN: modprobe tun; in a container, add --device /dev/net/tun",
        ),
    }
}

fn overlay(host: &Host) -> Option<CheckResult> {
    match host.overlay {
        _ if !host.runs_pods => None,
        true => ok("overlayfs is available"),
        false => fail("the kernel does not support overlayfs", "container images need overlayfs: modprobe overlay"),
    }
}

fn capabilities(host: &Host) -> Option<CheckResult> {
    if !host.runs_pods {
        return None;
    }
    match host.sys_resource {
        true => ok("CAP_SYS_RESOURCE is available"),
        false => warn(
            "CAP_SYS_RESOURCE is missing",
            "without it, mesh cannot raise resource limits or protect pods from the OOM killer; in Docker, \
             add --cap-add SYS_RESOURCE",
        ),
    }
}

fn inotify(host: &Host) -> Option<CheckResult> {
    let message = format!("{} instances per user", host.inotify);
    match host.inotify >= INOTIFY_RECOMMENDED {
        _ if !host.runs_pods => None,
        true => ok(message),
        false => warn(message, "all pods share this limit: sysctl -w fs.inotify.max_user_instances=8192"),
    }
}

fn forwarding(host: &Host) -> Option<CheckResult> {
    match host.forward_drops {
        _ if !host.runs_pods || host.firewall.is_some() => None,
        false => ok("forwarded packets are allowed"),
        true => warn(
            "the FORWARD chain drops packets by default (dockerd sets this policy)",
            "with Docker, mesh allows pod traffic in the DOCKER-USER chain; with another firewall, run `nft \
             insert rule ip filter FORWARD ip saddr 10.42.0.0/16 accept`, and again with daddr",
        ),
    }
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
