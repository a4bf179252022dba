//! Checks that this command sees the mounts that a sandbox needs. `ip netns exec`, `unshare --mount` and containers
//! each give a command other mounts than its nodes have.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use nix::sys::socket::{getsockopt, sockopt};
use nix::sys::statfs::{CGROUP_SUPER_MAGIC, CGROUP2_SUPER_MAGIC, NSFS_MAGIC, statfs};

use super::{Node, processes};

const CGROUPS: &str = "/sys/fs/cgroup";

/// The name of the data plane's socket in a node's state directory.
const DATAPLANE_SOCKET: &str = "dataplane.sock";

/// Fails unless cgroups are mounted. Without them, nodes become ready but cannot start a pod.
pub(crate) fn ensure_cgroups() -> Result<()> {
    let is_cgroup = |path: PathBuf| {
        statfs(&path).is_ok_and(|found| [CGROUP_SUPER_MAGIC, CGROUP2_SUPER_MAGIC].contains(&found.filesystem_type()))
    };

    // Cgroup v1 has a mount for each controller.
    ensure!(
        is_cgroup(CGROUPS.into()) || entries(Path::new(CGROUPS)).any(is_cgroup),
        "no cgroups are mounted at {CGROUPS}, so no pod could start. `ip netns exec` hides them: use \
         `nsenter --net=/run/netns/NAME` instead"
    );
    Ok(())
}

/// Returns whether a namespace is mounted at this path. Any other mount namespace sees only an empty file there.
pub(super) fn is_namespace(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
}

impl Node<'_> {
    /// Fails if the node runs, but its network namespaces are not all mounted here. Its processes are found through
    /// those, so it would seem to be stopped.
    pub(super) fn ensure_visible(&self) -> Result<()> {
        let mut namespaces = entries(&self.state_dir().join("netns")).chain([self.namespace_file()]);
        if namespaces.all(|path| is_namespace(&path)) {
            return Ok(());
        }

        let sockets =
            [self.socket(), self.state_dir().join(DATAPLANE_SOCKET), self.data_dir().join(admin_socket::SOCKET)];
        let Some(pid) = sockets.iter().find_map(|socket| listener(socket)) else { return Ok(()) };

        // The kernel reports 0 for a process in another PID namespace.
        let cluster = &self.sandbox.name;
        ensure!(pid != 0, "{cluster} runs in another container: run this command where `mesh dev up` ran");

        // With the same mounts, the node is only about to mount a new pod's namespace.
        let mounts = |process: &str| processes::namespace(Path::new(&format!("/proc/{process}/ns/mnt")));
        if mounts(&pid.to_string()) == mounts("self") {
            return Ok(());
        }

        bail!(
            "{cluster} runs in another mount namespace, so this command cannot see its nodes: put \
             `nsenter --target {pid} --mount` before the command"
        )
    }
}

/// Returns the ID of the process that listens on a socket.
pub(super) fn listener(socket: &Path) -> Option<i32> {
    let stream = UnixStream::connect(socket).ok()?;
    Some(getsockopt(&stream, sockopt::PeerCredentials).ok()?.pid())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}
