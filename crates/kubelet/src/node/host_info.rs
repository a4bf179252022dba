//! Reads the host's memory, CPU, disk, kernel and identity information from `/proc`, `/sys` and `/etc`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use api_json::{Value, json};
use jiff::Timestamp;
use kubelet_core::node::{Disk, HostInfo, HugePages, Inodes, Pids, RuntimeOutage};
use kubelet_core::stats::{Device, Traffic, Usage};
use nix::sys::statvfs::statvfs;

use crate::volumes::dirs;

/// Maximum pods per node. Upstream's default.
pub const PODS_MAX: i64 = 110;

/// Reads and trims a small system file. Returns an empty string on error.
fn text(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the host's CPU capacity in millicores.
pub fn cpu_milli() -> i64 {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    i64::try_from(cpus).unwrap_or(1) * 1000
}

/// Returns the host's current resources. `disk` is the directory that pods write to.
pub fn collect(disk: &Path, runtime_outage: Option<RuntimeOutage>, network_error: Option<String>) -> HostInfo {
    let memory = text("/proc/meminfo");
    let disk = self::disk(disk).unwrap_or_default();

    HostInfo {
        cpu_milli: cpu_milli(),
        memory_bytes: meminfo(&memory, "MemTotal"),
        memory_bytes_free: meminfo(&memory, "MemAvailable"),
        pods_max: PODS_MAX,
        huge_pages: huge_pages(Path::new("/sys/kernel/mm/hugepages")),
        disk_bytes: disk.bytes,
        disk_bytes_free: disk.bytes_free,
        inodes: disk.inodes,
        pids: pids(&text("/proc/loadavg"), [&text("/proc/sys/kernel/pid_max"), &text("/proc/sys/kernel/threads-max")]),
        runtime_outage,
        network_error,
        ..HostInfo::default()
    }
}

/// Returns the usage of the whole host. It reads `/proc`, because the root cgroup does not account memory in cgroup v2.
pub fn usage() -> Usage {
    let memory = text("/proc/meminfo");
    let bytes = |field| meminfo(&memory, field);
    let used = (bytes("MemTotal") - bytes("MemFree")).max(0);

    Usage {
        cpu_nanos: cpu_nanos(&text("/proc/stat")),
        memory: used,
        working_set: (used - bytes("Inactive(file)")).max(0),
        resident: bytes("AnonPages"),
        ..Usage::default()
    }
}

/// Returns the CPU time excluding idle and iowait. The first line of `/proc/stat` counts in hundredths of a second.
fn cpu_nanos(stat: &str) -> u64 {
    /// The columns user, nice, system, irq, softirq and steal.
    const BUSY_COLUMNS: [usize; 6] = [0, 1, 2, 5, 6, 7];
    const NANOS_PER_TICK: u64 = 10_000_000;

    let Some(totals) = stat.lines().next().and_then(|line| line.strip_prefix("cpu ")) else { return 0 };
    let ticks: Vec<u64> = totals.split_whitespace().filter_map(|count| count.parse().ok()).collect();

    let busy_ticks: u64 = BUSY_COLUMNS.iter().filter_map(|column| ticks.get(*column)).sum();
    busy_ticks.saturating_mul(NANOS_PER_TICK)
}

/// Returns the host's boot time.
pub fn started_at() -> Timestamp {
    let stat = text("/proc/stat");
    let second = stat.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok());
    second.and_then(|second| Timestamp::from_second(second).ok()).unwrap_or_default()
}

/// Returns the interfaces in a process's network namespace, except loopback. `process` is a PID or `self`.
pub fn devices(process: &str) -> Vec<Device> {
    text(&format!("/proc/{process}/net/dev")).lines().filter_map(device).collect()
}

/// Parses a line of `/proc/net/dev`: eight receive counters, then eight transmit counters.
fn device(line: &str) -> Option<Device> {
    const RECEIVE_COUNTERS: usize = 8;
    // Each direction starts with bytes, packets, errors and drops.
    const USED_COUNTERS: usize = 4;

    let (name, counts) = line.split_once(':')?;
    let name = name.trim();
    if name == "lo" {
        return None;
    }

    let counts: Vec<u64> = counts.split_whitespace().filter_map(|count| count.parse().ok()).collect();
    let traffic = |from: usize| match counts.get(from..from + USED_COUNTERS) {
        Some(&[bytes, packets, errors, dropped]) => Some(Traffic { bytes, packets, errors, dropped }),
        _ => None,
    };
    Some(Device { name: name.to_owned(), received: traffic(0)?, sent: traffic(RECEIVE_COUNTERS)? })
}

/// Returns the filesystem of a directory, or of its nearest existing ancestor.
pub fn disk(dir: &Path) -> Option<Disk> {
    let disk = dir.ancestors().find_map(|existing| statvfs(existing).ok())?;
    let bytes = |blocks: u64| i64::try_from(blocks.saturating_mul(disk.fragment_size())).unwrap_or(i64::MAX);

    // Reserved blocks do not count toward the capacity.
    let reserved = disk.blocks_free().saturating_sub(disk.blocks_available());
    Some(Disk {
        bytes: bytes(disk.blocks().saturating_sub(reserved)),
        bytes_free: bytes(disk.blocks_available()),
        // A filesystem without a fixed number of inodes reports zero.
        inodes: (disk.files() > 0).then(|| Inodes { free: disk.files_free(), total: disk.files() }),
    })
}

/// Returns the filesystem of `dir` if it differs from that of `main_dir`.
pub fn other_disk(dir: &Path, main_dir: &Path) -> Option<Disk> {
    let device = |path: &Path| path.ancestors().find_map(|existing| Some(fs::metadata(existing).ok()?.dev()));
    if device(dir)? == device(main_dir)? {
        return None;
    }

    disk(dir)
}

/// Returns the names of the loaded AppArmor profiles, or `None` if AppArmor is disabled.
pub fn app_armor() -> Option<Vec<String>> {
    if !text("/sys/module/apparmor/parameters/enabled").starts_with('Y') {
        return None;
    }

    // Each line has a name and a mode in parentheses.
    let loaded = text("/sys/kernel/security/apparmor/profiles");
    let profiles = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
    Some(profiles.map(|(name, _mode)| name.to_owned()).collect())
}

/// Returns a field of `/proc/meminfo`, converted from KiB to bytes.
fn meminfo(text: &str, field: &str) -> i64 {
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = line.and_then(|line| line.trim().split(' ').next()?.parse::<i64>().ok());
    number.unwrap_or(0).saturating_mul(1024)
}

/// Returns the number of huge pages of each size. The directories have names like `hugepages-2048kB`.
fn huge_pages(dir: &Path) -> Vec<HugePages> {
    let read = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let size: i64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let count = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        Some(HugePages { page_bytes: size.checked_mul(1024)?, count })
    };

    let mut sizes: Vec<_> = dirs::readable_entries(dir).filter_map(read).collect();
    sizes.sort_unstable_by_key(|pages| pages.page_bytes);
    sizes
}

/// Returns the PIDs in use and the lower of two limits. The fourth field of `/proc/loadavg` is `running/total`.
fn pids(loadavg: &str, limits: [&str; 2]) -> Option<Pids> {
    let used = loadavg.split(' ').nth(3)?.split('/').nth(1)?.parse().ok()?;
    Some(Pids { used, limit: limits.into_iter().filter_map(|limit| limit.parse().ok()).min()? })
}

/// Returns Go's name for the architecture.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "x86" => "386",
        other => other,
    }
}

/// Returns `status.nodeInfo`.
pub fn node_info(runtime: &str) -> Value {
    let release = text("/etc/os-release");
    let pretty = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or("Linux");
    let machine = text("/etc/machine-id");
    let system = text("/sys/class/dmi/id/product_uuid");

    let mut info = json!({
        "machineID": machine,
        "systemUUID": if system.is_empty() { &machine } else { &system },
        "bootID": text("/proc/sys/kernel/random/boot_id"),
        "kernelVersion": text("/proc/sys/kernel/osrelease"),
        "osImage": pretty.trim_matches('"'),
        "containerRuntimeVersion": runtime,
        "kubeletVersion": api_common::version::GIT_VERSION,
        // Deprecated, but clients still show it.
        "kubeProxyVersion": api_common::version::GIT_VERSION,
        "operatingSystem": "linux",
        "architecture": architecture(),
    });

    let swap_bytes = meminfo(&text("/proc/meminfo"), "SwapTotal");
    if swap_bytes > 0 {
        info["swap"] = json!({ "capacity": swap_bytes });
    }
    info
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_info_uses_machine_id() {
        let id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
        assert_eq!(node_info("")["machineID"], id.trim());
    }

    #[test]
    fn parses_system_files() {
        let memory = "MemTotal:       24689764 kB\nMemAvailable:    1024 kB\n";
        assert_eq!((meminfo(memory, "MemTotal"), meminfo(memory, "MemAvailable")), (24_689_764 * 1024, 1 << 20));
        assert_eq!(meminfo(memory, "Mem"), 0);
        assert_eq!(pids("0.5 0.4 0.3 2/345 9999", ["4194304", "32768"]), Some(Pids { used: 345, limit: 32768 }));
        assert_eq!(pids("", ["4194304", "32768"]), None);
        assert_eq!(cpu_nanos("cpu  1 2 4 1000 1000 8 16 32 64 0\ncpu0 9\n"), 63 * 10_000_000);
        let field = device("  eth0: 10 1 2 3 0 0 0 0 20 4 5 6 0 0 0 0").unwrap();
        assert_eq!((field.name.as_str(), field.received.bytes, field.received.dropped), ("eth0", 10, 3));
        assert_eq!((field.sent.packets, field.sent.errors), (4, 5));
        assert_eq!((device("lo: 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1"), device("Inter-|   Receive")), (None, None));
    }

    #[test]
    fn host_has_memory_cpus_and_kernel() {
        let collect = collect(Path::new("/not/yet/made"), None, None);
        assert!(collect.memory_bytes > 0 && collect.cpu_milli >= 1000 && collect.disk_bytes > 0);
        assert_ne!(node_info("containerd://1")["kernelVersion"], "");
    }
}
