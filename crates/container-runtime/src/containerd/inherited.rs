//! Host settings that a new container's spec must agree with. All functions block.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{fs, io};

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::socket::{getsockopt, sockopt};

/// The options that systemd sets on the cgroup v2 hierarchy.
const CGROUP_OPTIONS: [&str; 2] = ["nsdelegate", "memory_recursiveprot"];

/// The first kernel with mount_setattr(2).
const RECURSIVE_READ_ONLY_KERNEL: [u32; 2] = [5, 12];

/// Returns containerd's hard limit on open files, which it can grant without any capability. If containerd's process is
/// not visible, this process's limit stands in for it.
pub(super) fn open_files_max(socket: &Path) -> io::Result<u64> {
    let peer = getsockopt(&UnixStream::connect(socket)?, sockopt::PeerCredentials)?;
    let limits = fs::read_to_string(format!("/proc/{}/limits", peer.pid())).unwrap_or_default();

    // The row continues with the soft limit and then the hard one.
    let row = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    match row.and_then(|row| row.split_whitespace().nth(1)?.parse().ok()) {
        Some(hard) => Ok(hard),
        None => Ok(getrlimit(Resource::RLIMIT_NOFILE).map(|(_, hard)| hard)?),
    }
}

/// Returns the options of the host's cgroup v2 mount. A mount in the host's cgroup namespace must repeat them, or it
/// turns them off for the whole machine.
pub(super) fn cgroup_mount_options() -> io::Result<Vec<&'static str>> {
    let mounts = fs::read("/proc/self/mounts")?;
    let mounts = String::from_utf8_lossy(&mounts);

    let line = mounts.lines().rfind(|line| line.contains(" /sys/fs/cgroup cgroup2 ")).unwrap_or_default();
    Ok(CGROUP_OPTIONS.into_iter().filter(|option| line.contains(option)).collect())
}

/// Returns whether the kernel can make a tree of mounts read-only.
pub(super) fn has_recursive_read_only() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).ge(RECURSIVE_READ_ONLY_KERNEL)
}
