//! The sysctls that affect nothing outside a pod. The kubelet and Pod Security both allow them.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster/>.

/// Each safe sysctl, with the minor version of Kubernetes that first allowed it.
const SAFE_SINCE: &[(&str, u32)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

/// Returns whether a sysctl is safe. The name must have dots as separators.
#[must_use]
pub fn is_safe(name: &str) -> bool {
    is_safe_in(name, u32::MAX)
}

/// Returns whether Kubernetes 1.`minor` counts a sysctl as safe.
#[must_use]
pub fn is_safe_in(name: &str, minor: u32) -> bool {
    SAFE_SINCE.iter().any(|(safe, since)| *safe == name && *since <= minor)
}
