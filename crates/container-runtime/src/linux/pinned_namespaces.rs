//! A sandbox's namespaces, pinned by bind mounts so that no process is needed.
//!
//! `<root>/<sandbox>/` contains a mount for each namespace, and the pod's `/dev/shm`. The network namespace is created
//! and pinned elsewhere. A shared PID namespace is the exception, because it needs a process ([`pause`]).

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{io, thread};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::sethostname;

use crate::linux::sysctl;
use crate::linux::user_namespace::{self, NamespaceHolder, UserNamespace};
use crate::pause::{self, LOCK_FILE, PID};
use crate::{ContainerId, SandboxId, SandboxSpec, UserNamespaceSpec};

/// Mount options for a pod's `/dev/shm`, with the size that every Kubernetes runtime uses.
const SHM_OPTIONS: &str = "size=65536k,mode=1777";

/// A marker that is written last. It holds the boot ID, for hosts whose `/run` survives a reboot.
const MARKER: &str = "made";

const IPC: &str = "ipc";
const UTS: &str = "uts";
const SHM: &str = "shm";

/// For a pod with a user namespace: the idmapped mounts, with one directory per container.
const IDMAPPED: &str = "shown";

/// The pinned namespaces of all sandboxes.
#[derive(Clone, Debug)]
pub(crate) struct PinnedNamespaces {
    root: PathBuf,
    helper: PathBuf,
}

impl PinnedNamespaces {
    /// `root` should be on a filesystem that a reboot clears. `helper` is a binary that calls [`crate::helper_main`] at
    /// startup.
    pub(crate) fn new(root: PathBuf, helper: PathBuf) -> Self {
        Self { root, helper }
    }

    /// Returns the path of the shared PID namespace.
    pub(crate) fn pid(&self, id: &SandboxId) -> PathBuf {
        self.dir(id).join(PID)
    }

    pub(crate) fn ipc(&self, id: &SandboxId) -> PathBuf {
        self.dir(id).join(IPC)
    }

    pub(crate) fn uts(&self, id: &SandboxId) -> PathBuf {
        self.dir(id).join(UTS)
    }

    pub(crate) fn shm(&self, id: &SandboxId) -> PathBuf {
        self.dir(id).join(SHM)
    }

    /// Returns the directory that holds a container's idmapped mounts until it has started.
    pub(crate) fn idmapped_dir(&self, id: &SandboxId, container: &ContainerId) -> PathBuf {
        self.dir(id).join(IDMAPPED).join(container.as_str())
    }

    /// Creates namespaces that the pod's user namespace owns. Blocking.
    pub(crate) fn hold(&self, users: &UserNamespaceSpec) -> io::Result<NamespaceHolder> {
        users.create_namespaces(&self.helper)
    }

    /// Creates a sandbox's namespaces unless they exist. Blocking.
    pub(crate) fn create(&self, id: &SandboxId, spec: &SandboxSpec) -> io::Result<()> {
        if self.is_intact(id) {
            return Ok(());
        }

        // Discard what an interrupted attempt, a reboot or a dead init process has left.
        self.remove(id)?;
        let dir = self.dir(id);
        fs::create_dir_all(&dir)?;

        let holder = spec.namespaces.users.as_ref().map(|users| self.hold(users)).transpose()?;
        if spec.namespaces.shared_pid {
            pause::start(&self.helper, &dir, spec.namespaces.users.as_ref())?;
        }

        let spec = spec.clone();
        // Namespaces are per thread, so use a temporary thread to enter the new ones.
        let thread = thread::Builder::new()
            .name("namespaces".into())
            .spawn(move || create_and_pin(&dir, &spec, holder.as_ref()))?;
        thread.join().map_err(|_| io::Error::other("the thread that creates namespaces panicked"))??;

        fs::write(self.dir(id).join(MARKER), boot_id()?)
    }

    /// Returns whether all of a sandbox's namespaces still exist.
    pub(crate) fn is_intact(&self, id: &SandboxId) -> bool {
        let dir = self.dir(id);
        let Ok(marker) = fs::read_to_string(dir.join(MARKER)) else { return false };
        if !boot_id().is_ok_and(|boot_id| boot_id == marker) {
            return false;
        }
        if [IPC, UTS, SHM, PID].iter().any(|name| has_lost_mount(&dir, name)) {
            return false;
        }

        // `None` means that the sandbox has no init process, so there is none to lose.
        matches!(pause::is_alive(&dir), Ok(Some(true) | None))
    }

    /// Removes a sandbox's namespaces. Blocking.
    pub(crate) fn remove(&self, id: &SandboxId) -> io::Result<()> {
        let dir = self.dir(id);
        pause::end(&dir)?;

        for name in [IPC, UTS, SHM, PID] {
            match umount2(&dir.join(name), MntFlags::MNT_DETACH) {
                Ok(()) | Err(Errno::ENOENT | Errno::EINVAL) => {}
                Err(error) => return Err(error.into()),
            }
        }

        for name in [MARKER, IPC, UTS, PID, LOCK_FILE] {
            ignore_not_found(fs::remove_file(dir.join(name)))?;
        }
        ignore_not_found(fs::remove_dir(dir.join(SHM)))?;

        for entry in fs::read_dir(dir.join(IDMAPPED)).into_iter().flatten() {
            user_namespace::unmount_idmapped(&entry?.path())?;
        }
        ignore_not_found(fs::remove_dir(dir.join(IDMAPPED)))?;

        ignore_not_found(fs::remove_dir(dir))
    }

    fn dir(&self, id: &SandboxId) -> PathBuf {
        self.root.join(id.as_str())
    }
}

/// Returns whether a mount point exists with nothing mounted on it. It is then on the same device as its directory.
fn has_lost_mount(dir: &Path, name: &str) -> bool {
    let Ok(mount_point) = fs::metadata(dir.join(name)) else { return false };
    fs::metadata(dir).is_ok_and(|dir| dir.dev() == mount_point.dev())
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Moves this thread into a new namespace, or into the one in `holder`.
fn enter(kind: CloneFlags, name: &str, holder: Option<&NamespaceHolder>) -> io::Result<()> {
    match holder {
        Some(holder) => setns(File::open(holder.namespace(name))?, kind)?,
        None => unshare(kind)?,
    }
    Ok(())
}

/// Creates and pins a sandbox's namespaces. The calling thread stays in them.
fn create_and_pin(dir: &Path, spec: &SandboxSpec, holder: Option<&NamespaceHolder>) -> io::Result<()> {
    if let Some(network) = &spec.namespaces.network {
        setns(File::open(network)?, CloneFlags::CLONE_NEWNET)?;
        enter(CloneFlags::CLONE_NEWUTS, UTS, holder)?;
        sethostname(&spec.hostname)?;
        pin(dir, UTS)?;
    }

    if !spec.namespaces.host_ipc {
        enter(CloneFlags::CLONE_NEWIPC, IPC, holder)?;
        pin(dir, IPC)?;

        let shm = dir.join(SHM);
        fs::create_dir_all(&shm)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        let owner = spec.namespaces.users.as_ref().map_or(0, |users| users.first);
        let options = format!("{SHM_OPTIONS},uid={owner},gid={owner}");
        mount(Some("shm"), &shm, Some("tmpfs"), flags, Some(options.as_str()))?;
    }

    sysctl::set_all(&spec.sysctls, spec.namespaces.users.as_ref().map(|users| users.first))
}

/// Keeps this thread's namespace `name` alive by bind-mounting it to a file in `dir`.
fn pin(dir: &Path, name: &str) -> io::Result<()> {
    let file = dir.join(name);
    File::create(&file)?;
    let namespace = PathBuf::from("/proc/thread-self/ns").join(name);
    Ok(mount(Some(&namespace), &file, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

fn boot_id() -> io::Result<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
}
