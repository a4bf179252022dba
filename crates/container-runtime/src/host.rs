//! What the host can grant a container: capabilities, rlimits and OOM score adjustments.
//!
//! A host without `CAP_SYS_RESOURCE`, such as most containers, rejects values that an ordinary host allows. Requests
//! are clamped to what is possible. The runtime is assumed to have the same restrictions as this process.

use std::collections::HashMap;
use std::{fs, io};

use crate::Rlimit;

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

/// Rlimits by their names in `setrlimit` and in `/proc/self/limits`.
const LIMITS: &[(&str, &str)] = &[
    ("RLIMIT_AS", "Max address space"),
    ("RLIMIT_CORE", "Max core file size"),
    ("RLIMIT_CPU", "Max cpu time"),
    ("RLIMIT_DATA", "Max data size"),
    ("RLIMIT_FSIZE", "Max file size"),
    ("RLIMIT_LOCKS", "Max file locks"),
    ("RLIMIT_MEMLOCK", "Max locked memory"),
    ("RLIMIT_MSGQUEUE", "Max msgqueue size"),
    ("RLIMIT_NICE", "Max nice priority"),
    ("RLIMIT_NOFILE", "Max open files"),
    ("RLIMIT_NPROC", "Max processes"),
    ("RLIMIT_RTPRIO", "Max realtime priority"),
    ("RLIMIT_SIGPENDING", "Max pending signals"),
    ("RLIMIT_STACK", "Max stack size"),
];

/// What the host can grant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Host {
    /// The bounding set, without the `CAP_` prefix.
    capabilities: Vec<&'static str>,
    /// Hard limits that cannot be raised.
    limits: HashMap<&'static str, u64>,
    /// The lowest possible OOM score adjustment.
    oom_score_adj_min: i32,
    /// Whether the kernel supports seccomp.
    seccomp: bool,
    /// The `thermal_throttle` directories of the CPUs, which are a side channel between containers.
    thermal_throttles: Vec<String>,
}

impl Host {
    /// Reads the restrictions of the current process.
    pub(crate) fn read() -> io::Result<Self> {
        let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}"));
        let cpus = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
        let throttles = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
        let thermal_throttles = throttles.map(|path| path.display().to_string()).collect();
        Ok(Self { thermal_throttles, ..Self::parse(&read("status")?, &read("limits")?, &read("oom_score_adj")?) })
    }

    fn parse(status: &str, limits: &str, oom_score_adj: &str) -> Self {
        let bounding = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
        let bounding = bounding.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        let capabilities = CAPABILITIES.iter().enumerate().filter(|(bit, _)| bounding & (1 << bit) != 0);
        let capabilities: Vec<&'static str> = capabilities.map(|(_, name)| *name).collect();
        let restricted = !capabilities.contains(&"SYS_RESOURCE");
        let hard = |row: &str| {
            let line = limits.lines().find_map(|line| line.strip_prefix(row))?;
            line.split_whitespace().nth(1)?.parse().ok()
        };
        let limits = LIMITS.iter().filter_map(|(name, row)| Some((*name, hard(row)?))).filter(|_| restricted).collect();
        let oom_score_adj_min = if restricted { oom_score_adj.trim().parse().unwrap_or(0) } else { -1000 };
        let seccomp = status.lines().any(|line| line.starts_with("Seccomp:"));
        Self { capabilities, limits, oom_score_adj_min, seccomp, thermal_throttles: Vec::new() }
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
        requested.clamp(self.oom_score_adj_min, 1000)
    }

    /// Clamps an rlimit to the host's hard limit.
    pub(crate) fn clamp(&self, requested: &Rlimit) -> Rlimit {
        let max = self.limits.get(requested.name.as_str()).copied().unwrap_or(u64::MAX);
        let hard = requested.hard.min(max);
        Rlimit { name: requested.name.clone(), soft: requested.soft.min(hard), hard }
    }

    /// Returns whether `name` is a known rlimit.
    pub(crate) fn is_limit(name: &str) -> bool {
        LIMITS.iter().any(|(known, _)| *known == name) || name == "RLIMIT_RSS" || name == "RLIMIT_RTTIME"
    }

    /// Returns whether `name` is a known capability, without the `CAP_` prefix.
    pub(crate) fn is_capability(name: &str) -> bool {
        CAPABILITIES.contains(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS_FILE: &str = "Limit   Soft Limit  Hard Limit  Units\nMax open files   1024   20000   files\nMax stack size  8388608  unlimited  bytes\n";

    fn check(bounding: &str, (soft, hard): (u64, u64), adjustment: i32, expect: (u64, u64, i32)) {
        let host = Host::parse(&format!("Name:\tx\nCapBnd:\t{bounding}\n"), LIMITS_FILE, "200\n");
        let limit = host.clamp(&Rlimit { name: "RLIMIT_NOFILE".into(), soft, hard });
        assert_eq!((limit.soft, limit.hard, host.clamp_oom_score_adj(adjustment)), expect, "{bounding}");
    }

    #[test]
    fn restricted_host_clamps_requests() {
        check("000001fffeffffff", (65536, 65536), -997, (20000, 20000, 200));
        check("000001fffeffffff", (100, 200), 900, (100, 200, 900));
        check("000001ffffffffff", (65536, 65536), -997, (65536, 65536, -997));
    }

    #[test]
    fn parses_capability_names() {
        let host = Host::parse("CapBnd:\t0000000000000401\n", "", "");
        assert_eq!(host.capabilities(), ["CHOWN", "NET_BIND_SERVICE"]);
        assert_eq!(CAPABILITIES.len(), 41);
    }
}
