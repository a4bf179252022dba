//! Finds how much memory and how many open files this process may use.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::Cost;

/// systemd's default hard limit. Some containers have a billion, which slows down programs that inherit it.
const OPEN_FILES_WANTED: u64 = 524_288;

/// Raises the soft limit of open files, which is 1,024 in most shells, as far as the hard limit allows.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(OPEN_FILES_WANTED);
    if limit.current.is_none_or(|current| current >= wanted) {
        return;
    }

    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }) {
        warn!(%error, "failed to raise the limit of open files");
    }
}

/// Returns the rlimit on mapped memory, in bytes. Unlike a cgroup's limit, it also counts pages that are never touched.
#[must_use]
pub fn address_space_limit() -> Option<u64> {
    [Resource::Data, Resource::As].into_iter().filter_map(|resource| getrlimit(resource).current).min()
}

/// Returns the lowest limits that apply to this process now.
pub(crate) fn read() -> Cost {
    let root = Path::new("/");
    let memory = [machine_memory(root), cgroup_memory(root), address_space_limit()];

    let or_unlimited = |limit: Option<u64>| limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
    Cost {
        bytes: or_unlimited(memory.into_iter().flatten().min()),
        files: or_unlimited(getrlimit(Resource::Nofile).current),
    }
}

fn machine_memory(root: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.split_whitespace().next()?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// Returns the lowest memory limit of this process's cgroup and its ancestors. See cgroups(7).
fn cgroup_memory(root: &Path) -> Option<u64> {
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let version_1 = cgroups.lines().find_map(|line| line.split_once(":memory:/"));
    let (mount, cgroup) = match version_1 {
        Some((_, cgroup)) => ("sys/fs/cgroup/memory", cgroup),
        None => ("sys/fs/cgroup", cgroups.lines().find_map(|line| line.strip_prefix("0::/"))?),
    };

    Path::new(cgroup)
        .ancestors()
        .map(|ancestor| root.join(mount).join(ancestor))
        .flat_map(|directory| ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| directory.join(file)))
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_lowest_limit_in_both_cgroup_versions() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };

        write("proc/self/cgroup", "0::/slice/mesh\n");
        write("sys/fs/cgroup/slice/mesh/memory.max", "max\n");
        assert_eq!(cgroup_memory(root.path()), None);

        write("sys/fs/cgroup/slice/mesh/memory.high", "900\n");
        write("sys/fs/cgroup/slice/memory.max", "700\n");
        assert_eq!(cgroup_memory(root.path()), Some(700));

        // A container without a cgroup namespace sees its own cgroup at the root of the mount.
        write("proc/self/cgroup", "4:memory:/docker/abc\n0::/\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n");
        assert_eq!(cgroup_memory(root.path()), Some(500));

        write("proc/meminfo", "MemTotal:       2048 kB\n");
        assert_eq!(machine_memory(root.path()), Some(2 << 20));
    }
}
