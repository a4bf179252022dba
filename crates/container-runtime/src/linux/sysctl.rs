//! Sets the sysctls of a pod's namespaces.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sys::prctl;
use rustix::fs::{Mode, OFlags, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::{Uid, geteuid};
use rustix::thread::set_thread_res_uid;
use tracing::debug;

/// Sets sysctls in this thread's namespaces. [`crate::oci::check_sysctls`] has rejected all others.
///
/// `pod_root` is the host ID of the root user, if the pod has a user namespace.
pub(super) fn set_all(sysctls: &BTreeMap<String, String>, pod_root: Option<u32>) -> io::Result<()> {
    if sysctls.is_empty() {
        return Ok(());
    }

    let proc = open_proc()?;
    for (name, value) in sysctls {
        // Since Linux 6.9, only the root user of the owning user namespace may write IPC sysctls. Before that, only the
        // host's could.
        let written = match (set(&proc, name, value), pod_root) {
            (Err(error), Some(root)) if error.kind() == io::ErrorKind::PermissionDenied => {
                as_user(root, || set(&proc, name, value))
            }
            (written, _) => written,
        };
        written.map_err(|error| io::Error::new(error.kind(), format!("sysctl {name}: {error}")))?;
    }

    Ok(())
}

/// Runs `work` with another effective user ID. Unlike `seteuid` in libc, this affects only the calling thread.
fn as_user(uid: u32, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let original = geteuid();
    let was_dumpable = prctl::get_dumpable()?;

    set_thread_res_uid(None, Uid::from_raw(uid), None)?;
    let outcome = work();
    set_thread_res_uid(None, original, None)?;

    // The change has disabled core dumps for the whole process.
    if was_dumpable {
        prctl::set_dumpable(true)?;
    }
    outcome
}

/// Opens the root of a new `/proc`, or of the node's if the kernel does not permit the mount.
///
/// The node's `/proc/sys` may be read-only, for example in a container. runc also writes through a new `/proc`.
fn open_proc() -> io::Result<OwnedFd> {
    mount_detached_proc().or_else(|error| {
        debug!(%error, "cannot mount a private /proc; writing sysctls through the node's");
        File::open("/proc").map(OwnedFd::from)
    })
}

/// Mounts `proc` without attaching it to a directory. Such a mount cannot propagate, and is released with its
/// descriptor.
fn mount_detached_proc() -> rustix::io::Result<OwnedFd> {
    let filesystem = fsopen("proc", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&filesystem)?;

    let attributes =
        MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    fsmount(&filesystem, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

fn set(proc: &OwnedFd, name: &str, value: &str) -> io::Result<()> {
    // The kernel looks the file up in the namespaces of the calling thread, whichever `/proc` it is in.
    let path = Path::new("sys").join(file_of(name));
    let file = openat(proc, path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;

    File::from(file).write_all(value.as_bytes())
}

/// Returns a sysctl's path. Dots become slashes and slashes become dots, as in `net.ipv4.conf.eth0/100.forwarding`.
fn file_of(name: &str) -> String {
    let swap = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    name.chars().map(swap).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn change_mount(source: Option<&str>, target: &str, flags: MsFlags) {
        mount(source, target, None::<&str>, flags, None::<&str>).unwrap();
    }

    /// Moves this thread into new namespaces, in which `/proc/sys` is read-only.
    fn imitate_container() {
        let namespaces = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWNET;
        unshare(namespaces).expect("this test needs root to create namespaces");

        change_mount(None, "/", MsFlags::MS_REC | MsFlags::MS_PRIVATE);
        change_mount(Some("/proc/sys"), "/proc/sys", MsFlags::MS_BIND | MsFlags::MS_REC);
        change_mount(None, "/proc/sys", MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY);
    }

    fn read(name: &str) -> String {
        let text = fs::read_to_string(Path::new("/proc/sys").join(file_of(name))).unwrap();
        text.trim().to_owned()
    }

    fn mount_table() -> String {
        fs::read_to_string("/proc/thread-self/mountinfo").unwrap()
    }

    #[test]
    fn sets_sysctls_despite_read_only_proc_as_root() {
        let sysctls = [
            ("fs.mqueue.msg_max", "23"),
            ("kernel.shm_rmid_forced", "1"),
            ("kernel.shmmax", "65536"),
            ("net.ipv4.ip_unprivileged_port_start", "83"),
        ];
        let sysctls = BTreeMap::from(sysctls.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let read_all = || -> BTreeMap<_, _> { sysctls.keys().map(|name| (name.clone(), read(name))).collect() };
        let host_values = read_all();

        thread::scope(|scope| {
            scope.spawn(|| {
                imitate_container();
                let error = fs::write("/proc/sys/kernel/shm_rmid_forced", "1").unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem);
                let proc_mounts = || mount_table().matches(" - proc ").count();
                let proc_mounts_before = proc_mounts();

                set_all(&sysctls, None).unwrap();

                assert_eq!(read_all(), sysctls);
                assert_eq!(proc_mounts(), proc_mounts_before);
            });
        });

        assert_eq!(read_all(), host_values);
    }
}
