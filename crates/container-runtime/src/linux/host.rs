//! What the host can grant a container: capabilities, OOM score adjustments and group IDs.
//!
//! A host without `CAP_SYS_RESOURCE`, such as most containers, rejects values that an ordinary host allows. Requests
//! are clamped to what is possible. The runtime is assumed to have the same restrictions as this process.

use std::collections::BTreeMap;
use std::{fs, io};

use super::id_map::IdMap;

/// Capabilities in numeric order. See `capabilities(7)`.
const CAPABILITIES: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// The kernel's range of OOM score adjustments.
const OOM_SCORE_ADJ_MIN: i32 = -1000;
const OOM_SCORE_ADJ_MAX: i32 = 1000;

/// What the host can grant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// The bounding set, without the `CAP_` prefix.
    capabilities: Vec<&'static str>,
    /// The lowest possible OOM score adjustment.
    oom_score_adj_min: i32,
    /// Whether the kernel supports seccomp.
    seccomp: bool,
    /// The `thermal_throttle` directories of the CPUs, which are a side channel between containers.
    thermal_throttles: Vec<String>,
    groups: IdMap,
}

impl Host {
    /// Reads the restrictions of the current process.
    pub(crate) fn read() -> io::Result<Self> {
        let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}"));
        let cpus = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
        let throttles = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
        let thermal_throttles = throttles.map(|path| path.display().to_string()).collect();

        Ok(Self { thermal_throttles, ..Self::parse(&read("status")?, &read("oom_score_adj")?, IdMap::read_groups()?) })
    }

    /// Builds the description from the contents of this process's `status` and `oom_score_adj` files in `/proc`.
    fn parse(status: &str, oom_score_adj: &str, groups: IdMap) -> Self {
        // `CapBnd` is a hexadecimal mask with one bit for each entry of `CAPABILITIES`.
        let bounding = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
        let bounding = bounding.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        let capabilities = CAPABILITIES.iter().enumerate().filter(|(bit, _)| bounding & (1 << bit) != 0);
        let capabilities: Vec<&'static str> = capabilities.map(|(_, name)| *name).collect();

        // Root in a user namespace has the capability, but the kernel requires it in the initial namespace.
        let restricted = !capabilities.contains(&"SYS_RESOURCE") || !groups.is_initial_namespace();
        let oom_score_adj_min = if restricted { oom_score_adj.trim().parse().unwrap_or(0) } else { OOM_SCORE_ADJ_MIN };

        let seccomp = status.lines().any(|line| line.starts_with("Seccomp:"));
        Self { capabilities, oom_score_adj_min, seccomp, thermal_throttles: Vec::new(), groups }
    }

    /// Returns the host-specific paths to mask in unprivileged containers.
    pub(crate) fn masked_paths(&self) -> impl Iterator<Item = &str> {
        self.thermal_throttles.iter().map(String::as_str)
    }

    /// Returns whether seccomp is available.
    pub(crate) fn has_seccomp(&self) -> bool {
        self.seccomp
    }

    /// Returns all capabilities that can be granted, without the `CAP_` prefix.
    pub(crate) fn capabilities(&self) -> &[&'static str] {
        &self.capabilities
    }

    /// Clamps an OOM score adjustment to the possible range.
    pub(crate) fn clamp_oom_score_adj(&self, requested: i32) -> i32 {
        requested.clamp(self.oom_score_adj_min, OOM_SCORE_ADJ_MAX)
    }

    /// Limits the groups that may use ping to those that exist.
    pub(crate) fn clamp_sysctls(&self, sysctls: &mut BTreeMap<String, String>) {
        if let Some(range) = sysctls.get_mut("net.ipv4.ping_group_range")
            && let Some(clamped) = self.groups.clamp_range(range)
        {
            *range = clamped;
        }
    }

    /// Returns whether `name` is a known capability, without the `CAP_` prefix.
    pub(crate) fn is_capability(name: &str) -> bool {
        CAPABILITIES.contains(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restricted_host_clamps_requests() {
        let restricted = Host::parse("CapBnd:\t000001fffeffffff\n", "200\n", IdMap::default());
        assert_eq!(restricted.clamp_oom_score_adj(-997), 200);
        assert_eq!(restricted.clamp_oom_score_adj(900), 900);

        let ordinary = Host::parse("CapBnd:\t000001ffffffffff\n", "200\n", IdMap::default());
        assert_eq!(ordinary.clamp_oom_score_adj(-997), -997);
    }

    #[test]
    fn parses_capability_names() {
        let host = Host::parse("CapBnd:\t0000000000000401\n", "", IdMap::default());
        assert_eq!(host.capabilities(), ["CHOWN", "NET_BIND_SERVICE"]);
        assert_eq!(CAPABILITIES.len(), 41);
    }

    #[test]
    fn user_namespace_clamps_requests_despite_all_capabilities() {
        let host = Host::parse("CapBnd:\t000001ffffffffff\n", "0\n", IdMap::parse("0 100000 65536\n"));
        assert_eq!(host.clamp_oom_score_adj(-997), 0);

        let mut sysctls = BTreeMap::from([("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned())]);
        host.clamp_sysctls(&mut sysctls);
        assert_eq!(sysctls["net.ipv4.ping_group_range"], "0 65535");
    }
}
