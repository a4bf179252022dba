//! User namespaces for pods. A pinned user namespace maps ID 0 to an otherwise unused host ID. This module also creates
//! the namespaces that it owns, and idmapped mounts of host directories.
//!
//! A multi-threaded process cannot create or enter a user namespace, so a helper does it. `<program> userns` creates
//! one. `<program> userns <file>` enters that one and creates the other namespaces in it. The helper signals when it is
//! ready and stays until its stdin closes; meanwhile its namespaces are accessed through `/proc`.
//!
//! See user_namespaces(7) and mount_setattr(2).

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use composefs_ioctls::mount::mount_setattr_idmap;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use crate::UserNamespaceSpec;

/// The helper's subcommand name.
pub(crate) const SUBCOMMAND: &str = "userns";

/// The byte that the helper prints when it is ready.
const READY: u8 = b'\n';

/// Keeps the namespaces that a pod's user namespace owns alive until it is dropped or they are pinned.
#[derive(Debug)]
pub struct NamespaceHolder(Option<Child>);

/// Operations on the user namespace that a [`UserNamespaceSpec`] describes.
pub(crate) trait UserNamespace {
    /// Creates the user namespace unless it exists. Blocking.
    fn ensure_exists(&self, program: &Path) -> io::Result<()>;

    /// Creates namespaces that this user namespace owns. Blocking.
    fn create_namespaces(&self, program: &Path) -> io::Result<NamespaceHolder>;

    /// Creates an idmapped mount of `from` at `to`, in which host ID 0 maps to the namespace's root for reads and
    /// writes. Submounts keep their ownership. Blocking.
    fn idmap_mount(&self, from: &Path, to: &Path) -> io::Result<()>;
}

impl UserNamespace for UserNamespaceSpec {
    fn ensure_exists(&self, program: &Path) -> io::Result<()> {
        if statfs(&self.path).is_ok_and(|stats| stats.filesystem_type() == NSFS_MAGIC) {
            return Ok(());
        }

        let holder = NamespaceHolder::start(program, None)?;
        let map = format!("0 {} {}", self.first, self.count);
        for file in ["uid_map", "gid_map"] {
            fs::write(holder.proc_dir().join(file), &map)?;
        }

        // The bind mount keeps the namespace alive after the helper has exited.
        File::create(&self.path)?;
        Ok(mount(Some(&holder.namespace("user")), &self.path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
    }

    fn create_namespaces(&self, program: &Path) -> io::Result<NamespaceHolder> {
        self.ensure_exists(program)?;
        NamespaceHolder::start(program, Some(&self.path))
    }

    fn idmap_mount(&self, from: &Path, to: &Path) -> io::Result<()> {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
        let tree = open_tree(CWD, from, flags)?;
        let mapped = mount_setattr_idmap(tree.as_fd(), File::open(&self.path)?);
        mapped.map_err(|error| io::Error::new(error.kind(), idmap_error_message(from, &error)))?;

        if fs::metadata(from)?.is_dir() {
            fs::create_dir_all(to)?;
        } else {
            File::create(to)?;
        }
        Ok(move_mount(tree.as_fd(), "", CWD, to, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
    }
}

fn idmap_error_message(path: &Path, error: &io::Error) -> String {
    let kind = statfs(path).map_or(0, |stats| stats.filesystem_type().0);
    format!(
        "cannot mount {} for a pod with `hostUsers: false`: its filesystem (type {kind:#x}) or this kernel \
         does not support idmapped mounts: {error}",
        path.display()
    )
}

/// Removes the idmapped mounts in a directory, and the directory. Succeeds if it does not exist. Blocking.
pub(crate) fn unmount_idmapped(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    for entry in entries {
        let path = entry?.path();
        // Several mounts can be stacked on one path.
        while make_private(&path)? {
            umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
        }

        if fs::symlink_metadata(&path)?.is_dir() {
            fs::remove_dir(&path)?;
        } else {
            fs::remove_file(&path)?;
        }
    }

    fs::remove_dir(dir)
}

/// Makes a mount private, so that unmounting it does not propagate to the source's submounts. Returns whether `path` is
/// a mount point.
fn make_private(path: &Path) -> io::Result<bool> {
    match mount(None::<&str>, path, None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>) {
        Ok(()) => Ok(true),
        Err(Errno::EINVAL) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

impl NamespaceHolder {
    /// Returns a holder with no namespaces, for fake runtimes.
    #[must_use]
    pub fn empty() -> Self {
        Self(None)
    }

    /// Starts the helper process that holds a user namespace, and waits until it reports that it is ready.
    fn start(program: &Path, users: Option<&Path>) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg(SUBCOMMAND).args(users).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;

        let mut output = [0];
        let read_result = child.stdout.as_mut().map_or(Ok(0), |out| out.read(&mut output));
        if read_result.is_ok() && output == [READY] {
            return Ok(Self(Some(child)));
        }

        let stderr = child.wait_with_output()?.stderr;
        let stderr = String::from_utf8_lossy(&stderr).trim().trim_start_matches("error: ").to_owned();
        Err(io::Error::other(format!("this kernel does not support user namespaces for pods: {stderr}")))
    }

    /// Returns the path of a namespace by its name in `/proc/self/ns`.
    #[must_use]
    pub fn namespace(&self, kind: &str) -> PathBuf {
        self.proc_dir().join("ns").join(kind)
    }

    fn proc_dir(&self) -> PathBuf {
        match &self.0 {
            Some(child) => format!("/proc/{}", child.id()).into(),
            None => "/proc/self".into(),
        }
    }
}

impl Drop for NamespaceHolder {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            drop(child.stdin.take());
            // The helper exits when its stdin closes.
            let _ = child.wait();
        }
    }
}

/// Implements `<program> userns [<file>]`. Without a file, creates a user namespace. With one, enters that user
/// namespace and creates network, IPC and UTS namespaces in it. Then reports that it is ready, and holds them until
/// stdin closes.
pub(crate) fn run_helper(users: &Path) -> io::Result<()> {
    if users.as_os_str().is_empty() {
        unshare(CloneFlags::CLONE_NEWUSER)?;
    } else {
        setns(File::open(users)?, CloneFlags::CLONE_NEWUSER)?;
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
    }

    io::stdout().write_all(&[READY])?;
    io::stdout().flush()?;
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
