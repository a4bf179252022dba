//! Collects what a process sees. It only reads, and opens no device, so it is harmless in a privileged container.

use std::path::Path;
use std::{env, fs};

use anyhow::{Context, Result};
use compare::{Facts, list_files};

/// Larger files are described by their size.
const CONTENT_BYTES_MAX: u64 = 8192;

/// Prefixes of the compared lines of `/proc/self/status`.
const STATUS: &[&str] =
    &["Umask", "Uid", "Gid", "Groups", "SigBlk", "SigIgn", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed_list", "THP"];

/// The compared files of `/proc/sys`.
const SYSCTLS: &[&str] = &[
    "kernel/hostname",
    "kernel/domainname",
    "kernel/shm_rmid_forced",
    "net/ipv4/ip_local_port_range",
    "net/ipv4/ip_unprivileged_port_start",
    "net/ipv4/ping_group_range",
    "net/ipv4/tcp_keepalive_time",
];

/// The compared files of `/sys/fs/cgroup`, for v1 and then for v2.
const CGROUP_FILES: &[&str] = &[
    "cpu/cpu.shares",
    "cpu/cpu.cfs_quota_us",
    "cpu/cpu.cfs_period_us",
    "memory/memory.limit_in_bytes",
    "memory/memory.memsw.limit_in_bytes",
    "pids/pids.max",
    "devices/devices.list",
    "cpu.weight",
    "cpu.max",
    "memory.max",
    "memory.swap.max",
    "memory.oom.group",
    "pids.max",
];

/// Returns when this process was created. See `starttime` in proc_pid_stat(5).
pub(crate) fn creation_ticks() -> Result<u64> {
    Ok(read("/proc/self/stat").split(' ').nth(21).context("no start time")?.parse()?)
}

/// Describes what this process inherited.
pub(crate) fn process() -> Facts {
    let mut facts = Facts::new();
    facts.insert("arguments".into(), format!("{:?}", env::args_os().collect::<Vec<_>>()));
    facts.insert("directory".into(), link("/proc/self/cwd"));
    facts.insert("is pid 1".into(), (std::process::id() == 1).to_string());
    facts.insert("oom_score_adj".into(), read("/proc/self/oom_score_adj"));
    facts.insert("security label".into(), read("/proc/self/attr/current"));

    // Appended, so that a variable that is defined twice shows.
    for (name, value) in env::vars_os() {
        facts.entry(format!("env {}", name.display())).or_default().push_str(&format!("={}", value.display()));
    }

    for (name, value) in read("/proc/self/status").lines().filter_map(|line| line.split_once(':')) {
        if STATUS.iter().any(|prefix| name.starts_with(prefix)) {
            facts.insert(format!("process {name}"), squeeze(value));
        }
    }

    for (name, value) in read("/proc/self/limits").lines().skip(1).filter_map(|line| line.split_once("  ")) {
        facts.insert(format!("limit {name}"), squeeze(value));
    }

    for number in 0..8 {
        let path = format!("/proc/self/fd/{number}");
        let target = link(&path);
        let kind = target.split(':').next().unwrap_or_default();
        let can_reopen = nix::unistd::access(path.as_str(), nix::unistd::AccessFlags::W_OK).is_ok();
        facts.insert(format!("fd {number}"), format!("{kind} writable={can_reopen}"));
    }

    facts
}

/// Describes the container's mounts, files, namespaces and limits.
pub(crate) fn surroundings() -> Facts {
    let mut facts = mounts();

    // The machine's loop devices come and go.
    let is_compared = |path: &str| path != "/proc" && path != "/sys" && !path.starts_with("/dev/loop");
    for (path, description) in list_files(Path::new("/"), &is_compared) {
        if description.starts_with("file") {
            let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
            let content = if size > CONTENT_BYTES_MAX { format!("{size} bytes") } else { read(&path) };
            facts.insert(format!("content {path}"), content);
        }
        facts.insert(format!("file {path}"), description);
    }

    for name in SYSCTLS {
        facts.insert(format!("sysctl {name}"), read(&format!("/proc/sys/{name}")));
    }
    for name in CGROUP_FILES {
        facts.insert(format!("cgroup {name}"), read(&format!("/sys/fs/cgroup/{name}")));
    }
    for name in ["cgroup", "ipc", "net", "pid", "user", "uts"] {
        facts.insert(format!("namespace {name}"), link(&format!("/proc/self/ns/{name}")));
    }

    facts
}

/// Describes the top mount at each mount point. See proc_pid_mountinfo(5).
fn mounts() -> Facts {
    let mut facts = Facts::new();

    for line in read("/proc/self/mountinfo").lines() {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, _, _, _, point, flags, tags @ .., "-", kind, source, options] = &fields[..] else { continue };
        let propagation: Vec<&str> = tags.iter().filter_map(|tag| tag.split(':').next()).collect();

        let file_system = match (*source, *kind) {
            ("node-disk", _) => "disk".to_owned(),
            // Its options name the snapshots.
            (_, "overlay") => "overlay".to_owned(),
            _ => format!("{kind} {options}"),
        };
        facts.insert(format!("mount {point}"), format!("{flags} {propagation:?}"));
        facts.insert(format!("filesystem {point}"), file_system);
    }

    facts
}

fn read(path: &str) -> String {
    fs::read(path).map_or_else(|error| error.kind().to_string(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn link(path: &str) -> String {
    fs::read_link(path).map_or_else(|error| error.kind().to_string(), |target| target.display().to_string())
}

fn squeeze(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
