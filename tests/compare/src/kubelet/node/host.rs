//! The node outside of its containers: host paths, pod directories, cgroups and containerd.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::eventually;
use compare::{Facts, list_files};
use nix::sys::stat::{Mode, SFlag, mknod};

use crate::kubelet::case::{Case, HOST_ROOT, HostFile};
use crate::kubelet::results::Side;

const PODS: &str = "/var/lib/kubelet/pods";
const CONTAINERD: &str = "/run/containerd/containerd.sock";

/// The file behind every block volume, and its size.
const DISK: &str = "/var/lib/disk";
const DISK_BYTES: u64 = 1 << 20;

/// The depth of `/volumes/PLUGIN/NAME`. The containers report what is inside.
const LAYOUT_DEPTH: usize = 3;

/// How long a node may take to clean up. The kubelet collects garbage once a minute.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(75);

/// The hierarchy and name of the compared files of a pod's cgroup, for v1 and then for v2.
const CGROUP_FILES: [(&str, &str); 6] = [
    ("cpu", "cpu.shares"),
    ("cpu", "cpu.cfs_quota_us"),
    ("memory", "memory.limit_in_bytes"),
    ("", "cpu.weight"),
    ("", "cpu.max"),
    ("", "memory.max"),
];

pub(super) struct Host {
    side: Side,
    /// The device number of [`DISK`].
    pub(super) loop_device: u64,
    _keeps_attached: File,
}

impl Host {
    pub(super) fn new(side: Side) -> Result<Self> {
        File::create_new(DISK)?.set_len(DISK_BYTES)?;
        let path = run("losetup", &["--find", "--show", DISK])?;
        let device = File::open(path.trim())?;

        // The kernel defers this until the device is closed, however this process ends.
        run("losetup", &["--detach", path.trim()])?;
        Ok(Self { side, loop_device: device.metadata()?.rdev(), _keeps_attached: device })
    }

    pub(super) fn create_files(&self, case: &Case) -> Result<()> {
        let dir = Path::new(HOST_ROOT).join(&case.name);
        fs::create_dir_all(&dir)?;

        for (name, kind) in &case.host_files {
            let path = dir.join(name);
            let special = |kind, device| mknod(&path, kind, Mode::from_bits_truncate(0o644), device);
            match kind {
                HostFile::Directory => fs::create_dir_all(&path)?,
                HostFile::File => fs::write(&path, "from the host")?,
                HostFile::Socket => special(SFlag::S_IFSOCK, 0)?,
                HostFile::BlockDevice => special(SFlag::S_IFBLK, self.loop_device)?,
                HostFile::CharDevice => special(SFlag::S_IFCHR, fs::metadata("/dev/null")?.rdev())?,
            }
        }

        Ok(())
    }

    /// Describes a pod's directory and cgroup.
    pub(super) fn describe(&self, uid: &str) -> Facts {
        let dir = format!("{PODS}/{uid}");
        let is_compared =
            |path: &str| path.strip_prefix(&dir).is_some_and(|rest| rest.matches('/').count() <= LAYOUT_DEPTH);
        let files = list_files(Path::new(PODS), &is_compared);
        let mut facts: Facts = files.into_iter().map(|(path, file)| (path.replacen(&dir, "host ", 1), file)).collect();

        let (node, pods) = self.side.cgroups();
        for (hierarchy, file) in CGROUP_FILES {
            for class in ["", "burstable", "besteffort"] {
                let path = format!("/sys/fs/cgroup/{hierarchy}/{node}/{pods}/{class}/pod{uid}/{file}");
                if let Ok(value) = fs::read_to_string(path) {
                    facts.insert(format!("pod cgroup {file}"), format!("{} in /{class}", value.trim()));
                }
            }
        }

        facts
    }

    pub(super) fn kill(&self, id: &str) -> Result<()> {
        self.ctr(&["tasks", "kill", "--signal", "SIGKILL", id]).map(drop)
    }

    /// Removes a container that has exited.
    pub(super) fn prune(&self, id: &str) -> Result<()> {
        let exists = || anyhow::Ok(self.ctr(&["containers", "list", "--quiet"])?.lines().any(|line| line == id));

        match self.side {
            Side::Reference => remove_through_cri(id)?,
            Side::Mesh if exists()? => drop(self.ctr(&["containers", "delete", id])?),
            Side::Mesh => {}
        }

        ensure!(!exists()?, "the container {id} was not removed");
        Ok(())
    }

    fn ctr(&self, arguments: &[&str]) -> Result<String> {
        let namespace = if self.side == Side::Mesh { "mesh" } else { "k8s.io" };
        run("ctr", &[&["--address", CONTAINERD, "--namespace", namespace], arguments].concat())
    }
}

/// Does what `crictl rm` does. The CRI plugin would not notice a removal through containerd's own API.
fn remove_through_cri(id: &str) -> Result<()> {
    // A gRPC frame whose message has the ID in field 1.
    let length = u8::try_from(id.len())?;
    let file = format!("/run/remove-{id}");
    fs::write(&file, [&[0, 0, 0, 0, length + 2, 0x0a, length], id.as_bytes()].concat())?;

    let transport = ["-sS", "--http2-prior-knowledge", "--unix-socket", CONTAINERD, "-HContent-Type:application/grpc"];
    let request = ["--data-binary", &format!("@{file}"), "http://localhost/runtime.v1.RuntimeService/RemoveContainer"];
    run("curl", &[&transport[..], &request].concat()).map(drop)
}

/// The mounts of pods and containers, each as its ID and its mount point. The kernel reuses IDs.
pub(super) struct PodMounts(BTreeSet<(String, String)>);

impl PodMounts {
    pub(super) fn current() -> Result<Self> {
        Ok(Self::parse(&fs::read_to_string("/proc/self/mountinfo")?))
    }

    /// See proc_pid_mountinfo(5).
    fn parse(table: &str) -> Self {
        let lines = table.lines().filter(|line| line.contains("/pods/") || line.contains("/rootfs "));
        let mounts = lines.filter_map(|line| {
            let mut fields = line.split(' ');
            let id = fields.next()?;
            let mount_point = fields.nth(3)?;
            Some((id.to_owned(), mount_point.to_owned()))
        });

        Self(mounts.collect())
    }

    fn count_added_since(&self, earlier: &Self) -> usize {
        self.0.difference(&earlier.0).count()
    }
}

/// Waits for the node to clean up after its pods, and describes what is left.
pub(super) fn node_leftovers(inherited: &PodMounts) -> Facts {
    let cleanup = eventually("the cleanup", CLEANUP_TIMEOUT, || {
        let names = fs::read_dir("/proc")?.flatten().filter_map(|entry| fs::read(entry.path().join("comm")).ok());
        let shims = names.filter(|name| name.starts_with(b"containerd-shim")).count();
        let directories = fs::read_dir(PODS).map_or(0, Iterator::count);
        let mounts = PodMounts::current()?.count_added_since(inherited);

        ensure!(shims + directories + mounts == 0, "{shims} shims, {directories} pod directories, {mounts} mounts");
        Ok(())
    });

    cleanup.err().map(|error| ("leftovers".to_owned(), error.root_cause().to_string())).into_iter().collect()
}

fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_mounts_are_not_leftovers() {
        let host = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                    31 20 0:40 / /run/other/task/a/rootfs rw - overlay overlay rw\n\
                    32 20 0:41 / /srv/other/pods/b/token rw - tmpfs tmpfs rw\n";
        let inherited = PodMounts::parse(host);
        let leftovers = |table: &str| PodMounts::parse(table).count_added_since(&inherited);

        assert_eq!(leftovers(host), 0);
        assert_eq!(leftovers(&format!("{host}33 20 0:42 / {PODS}/c/token rw - tmpfs tmpfs rw\n")), 1);

        // The inherited mounts have disappeared, and a pod's mount has the ID of one of them.
        assert_eq!(leftovers(&format!("32 20 0:41 / {PODS}/c/token rw - tmpfs tmpfs rw\n")), 1);
    }
}
