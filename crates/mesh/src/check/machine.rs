//! Reads the machine's resource usage from `/proc` and the file system.

use std::fs;
use std::path::Path;

use health_checks::diagnostics::Machine;

/// Reads the current usage. If `data_dir` does not exist yet, measures its nearest existing ancestor.
pub(crate) fn read(data_dir: &Path) -> Machine {
    let disk = nix::sys::statvfs::statvfs(nearest(data_dir)).ok();
    let memory = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let process_status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();

    Machine {
        disk_free: disk.map_or(0, |disk| disk.blocks_available() * disk.fragment_size()),
        disk_total: disk.map_or(0, |disk| disk.blocks() * disk.fragment_size()),
        memory_free: kib(&memory, "MemAvailable:"),
        memory_total: kib(&memory, "MemTotal:"),
        held: kib(&process_status, "VmRSS:"),
        files: fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
        files_limit: open_files(&limits),
    }
}

/// Returns the directory itself, or its nearest existing ancestor.
pub(crate) fn nearest(dir: &Path) -> &Path {
    dir.ancestors().map(or_current_dir).find(|dir| dir.is_dir()).unwrap_or(Path::new("/"))
}

/// Maps the empty path, which is the last ancestor of a relative path, to the current directory.
fn or_current_dir(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

/// Parses a `/proc` line in KiB into bytes.
fn kib(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    line.split_whitespace().next().and_then(|word| word.parse().ok()).map_or(0, |kib: u64| kib << 10)
}

/// Parses the soft limit on open files.
fn open_files(limits: &str) -> u64 {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap_or_default();
    match line.split_whitespace().next() {
        Some("unlimited") => u64::MAX,
        word => word.and_then(|word| word.parse().ok()).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_ancestor_of_relative_path_is_current_dir() {
        assert_eq!([nearest(Path::new("none/such")), nearest(Path::new("/none/such"))], [".", "/"].map(Path::new));
    }

    #[test]
    fn parses_proc_files_and_reads_this_machine() {
        assert_eq!(kib("MemTotal:  16 kB\nMemAvailable:    8 kB\n", "MemAvailable:"), 8192);
        assert_eq!([kib("", "VmRSS:"), kib("VmRSS: many\n", "VmRSS:")], [0, 0]);
        assert_eq!(open_files("Max open files            1024                 4096                 files"), 1024);
        assert_eq!(open_files("Max open files            unlimited            unlimited            files"), u64::MAX);
        let machine = read(Path::new("/none/such"));
        assert!(machine.disk_total > 0 && machine.memory_total > 0 && machine.held > 0 && machine.files > 0);
    }
}
