//! Opens, enters and bind-mounts network namespaces (network_namespaces(7)).
//!
//! Namespaces are entered on dedicated threads. A thread that has entered another namespace is never returned to a
//! pool.

use std::fs::{self, File, OpenOptions};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{io, thread};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};

/// The calling thread's network namespace.
const OWN: &str = "/proc/thread-self/ns/net";

/// An open network namespace.
#[derive(Debug)]
pub(crate) struct Namespace(File);

impl Namespace {
    /// Opens the calling thread's namespace.
    pub(crate) fn current() -> io::Result<Self> {
        File::open(OWN).map(Self)
    }

    /// Opens the namespace mounted at `path`. Returns `None` if there is none, for example after a reboot.
    pub(crate) fn mounted(path: &Path) -> io::Result<Option<Self>> {
        match statfs(path) {
            Ok(found) if found.filesystem_type() == NSFS_MAGIC => File::open(path).map(|file| Some(Self(file))),
            Ok(_) | Err(nix::errno::Errno::ENOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Moves the calling thread into this namespace permanently.
    pub(crate) fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.0, CloneFlags::CLONE_NEWNET)?)
    }

    pub(crate) fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Moves the calling thread into `existing` or a new namespace, mounts that namespace at `path` and returns it.
pub(crate) fn create(path: &Path, existing: Option<&Path>) -> io::Result<Namespace> {
    // A bind mount needs an existing file as its target.
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;

    match existing {
        Some(existing) => Namespace(File::open(existing)?).enter()?,
        None => unshare(CloneFlags::CLONE_NEWNET)?,
    }

    mount(Some(OWN), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Namespace::current()
}

/// Unmounts the namespace and removes its file, if they exist. The namespace is destroyed when its last process exits.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    unmount(path)?;
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs `job` on a dedicated thread, which may enter other namespaces.
pub(crate) fn run_on_new_thread<T: Send>(job: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("netns".into()).spawn_scoped(scope, job)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
    })
}

/// Creates a directory for namespace mounts and makes it a shared mount, as iproute2 does. Unmounts then propagate to
/// other mount namespaces, which would otherwise keep the network namespaces alive.
pub(crate) fn prepare_directory(path: &Path) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let path = path.canonicalize()?;

    if !is_mount_point(&path)? {
        // Only a mount point can be made shared, so the directory is first mounted onto itself.
        mount(Some(&path), &path, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        mount(None::<&str>, &path, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?;
    }
    Ok(path)
}

/// Undoes [`prepare_directory`].
pub(crate) fn remove_directory(path: &Path) -> io::Result<()> {
    unmount(path)?;
    fs::remove_dir(path)
}

fn unmount(path: &Path) -> io::Result<()> {
    match umount2(path, MntFlags::MNT_DETACH) {
        // Not a mount point, or does not exist.
        Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether `path` is a mount point. It is the fifth field of mountinfo, with octal escapes (proc(5)).
fn is_mount_point(path: &Path) -> io::Result<bool> {
    let escape = |byte: &u8| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        byte => vec![*byte],
    };
    let escaped: Vec<u8> = path.as_os_str().as_encoded_bytes().iter().flat_map(escape).collect();

    let mounts = fs::read("/proc/thread-self/mountinfo")?;
    let mut points = mounts.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(4));
    Ok(points.any(|point| point == escaped))
}
