//! Allows only the safe sysctls, which affect nothing outside the pod.

use api_views::Pod;

use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "sysctls",
    since: &[
        (0, |pod| test(pod, &SAFE[..5])),
        (27, |pod| test(pod, &SAFE[..6])),
        (29, |pod| test(pod, &SAFE[..10])),
        (32, |pod| test(pod, &SAFE)),
    ],
    overrides: "",
};

/// In the order in which upstream added them.
const SAFE: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_wmem",
];

fn test(pod: &Pod, safe: &[&str]) -> Option<Violation> {
    let requested = pod.spec().security_context().sysctls().iter().map(|sysctl| sysctl.name());
    let forbidden: Vec<&str> = requested.filter(|name| !safe.contains(name)).collect();
    if forbidden.is_empty() {
        return None;
    }

    Some(Violation { reason: "forbidden sysctls", detail: forbidden.join(", ") })
}
