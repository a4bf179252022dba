//! The init process of a shared PID namespace. It holds the namespace open and reaps orphaned processes.
//!
//! `<program> pause <dir> [<users>]` ([`spawn_init`]) creates the namespace and its init process, `/pause`
//! ([`run_init`]), and exits. The namespace is pinned at `<dir>/pid`. `/pause` runs unprivileged in an empty
//! filesystem, so containers in the namespace cannot see the host through it. While it lives, it holds a lock on
//! `<dir>/pause`, which contains its PID. So it can be found after a restart and is never confused with another
//! process.
//!
//! See pid_namespaces(7) and pivot_root(2).

pub(crate) mod program;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Gid, Pid, Uid, chdir, pivot_root, setgroups, setresgid, setresuid};

use crate::UserNamespaceSpec;

/// The subcommand that creates the namespace.
pub(crate) const SUBCOMMAND: &str = "pause";

/// The init process's name, which the containers see too.
pub(crate) const NAME: &str = "/pause";

/// Files in a sandbox's directory: the pinned namespace, and the init process's lock file.
pub(crate) const PID: &str = "pid";
pub(crate) const LOCK_FILE: &str = "pause";

/// The UID and GID of the init process, as in Kubernetes' pause container.
pub(crate) const PAUSE_ID: u32 = 65_535;

/// What the init process prints once it has dropped its privileges. Any other output is an error message.
const READY: &[u8] = b"\n";

/// Maximum length of a forwarded error message, in bytes.
const MESSAGE_MAX: usize = 512;

/// Creates the PID namespace for the sandbox in `dir`, owned by the pod's user namespace if it has one. Blocking.
pub(crate) fn start(program: &Path, dir: &Path, users: Option<&UserNamespaceSpec>) -> io::Result<()> {
    let mut command = Command::new(program);
    command.arg(SUBCOMMAND).arg(dir).args(users.map(|users| &users.path)).stdin(Stdio::null()).stdout(Stdio::null());
    let output = command.stderr(Stdio::piped()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }

    // Pin it here, because the helper cannot mount on the host from inside the pod's user namespace.
    let namespace = format!("/proc/{}/ns/pid", host_pid(dir)?);
    let pin = dir.join(PID);
    File::create(&pin)?;
    Ok(mount(Some(namespace.as_str()), &pin, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

/// Returns the init process's PID on the host.
fn host_pid(dir: &Path) -> io::Result<i32> {
    let host_pid = fs::read_to_string(dir.join(LOCK_FILE))?;
    host_pid.parse().map_err(|_| io::Error::other("the pod's init process has not written its PID yet"))
}

/// Returns whether the init process is alive, or `None` if the sandbox has none.
pub(crate) fn is_alive(dir: &Path) -> io::Result<Option<bool>> {
    let lock_file = match File::open(dir.join(LOCK_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        result => result?,
    };

    match lock_file.try_lock() {
        Ok(()) => Ok(Some(false)),
        Err(TryLockError::WouldBlock) => Ok(Some(true)),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Kills the init process, and with it every process in its namespace. Blocks until it has exited.
pub(crate) fn end(dir: &Path) -> io::Result<()> {
    if is_alive(dir)? != Some(true) {
        return Ok(());
    }

    kill(Pid::from_raw(host_pid(dir)?), Signal::SIGKILL)?;
    // The kernel releases the lock when the process has exited.
    File::open(dir.join(LOCK_FILE))?.lock()
}

/// Implements `<program> pause <dir> [<users>]`: starts the pod's init process in a new PID namespace, and waits until
/// it is ready. `users` is a user namespace to enter first. The init process inherits the lock on the sandbox's lock
/// file.
pub(crate) fn spawn_init(dir: &Path, users: Option<&Path>) -> io::Result<()> {
    if !dir.is_absolute() {
        return Err(io::Error::other(format!(
            "{SUBCOMMAND} {dir:?}: expected the absolute path of a sandbox directory; this command is internal \
             and is started by mesh"
        )));
    }

    let lock_file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(dir.join(LOCK_FILE))?;
    lock_file.lock()?;

    if let Some(users) = users {
        setns(File::open(users)?, CloneFlags::CLONE_NEWUSER)?;
        // Become root in the user namespace, because only root keeps its capabilities across exec.
        switch_user(0)?;
    }

    // This affects only children. The first one becomes PID 1 of the new namespace.
    unshare(CloneFlags::CLONE_NEWPID)?;
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).current_dir("/").stdin(lock_file).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut init = command.spawn()?;

    let mut output = [0; MESSAGE_MAX];
    let length = init.stdout.take().map_or(Ok(0), |mut out| out.read(&mut output))?;
    if output[..length] != *READY {
        let message = String::from_utf8_lossy(&output[..length]);
        return Err(io::Error::other(format!("the pod's init process did not start: {message}")));
    }

    Ok(())
}

/// Implements `/pause`, a pod's init process: reports on stdout whether it is ready, then reaps orphaned processes
/// until it is killed. It starts with the sandbox's lock file as stdin.
pub(crate) fn run_init() -> io::Result<()> {
    if std::process::id() != 1 {
        return Err(io::Error::other(format!(
            "{NAME} must be PID 1 of a pod; this command is internal and is started by mesh"
        )));
    }

    let children = SigSet::from(Signal::SIGCHLD);
    let prepared = children.thread_block().map_err(io::Error::from).and_then(|()| drop_privileges());

    match &prepared {
        Ok(()) => io::stdout().write_all(READY)?,
        Err(error) => io::stdout().write_all(error.to_string().as_bytes())?,
    }
    io::stdout().flush()?;
    prepared?;

    loop {
        children.wait()?;
        // One signal can stand for several exits.
        while waitpid(None, Some(WaitPidFlag::WNOHANG)).is_ok_and(|status| status != WaitStatus::StillAlive) {}
    }
}

/// Writes the PID to the lock file, then drops access to the host's files and all privileges.
fn drop_privileges() -> io::Result<()> {
    // This is the host PID, because `/proc` is still the host's.
    let host_pid = fs::read_link("/proc/self")?;
    File::from(io::stdin().as_fd().try_clone_to_owned()?).write_all(host_pid.as_os_str().as_encoded_bytes())?;

    enter_empty_root()?;
    switch_user(PAUSE_ID)?;
    prctl::set_no_new_privs()?;

    // Prevent other processes from reading its memory or binary, or tracing it.
    Ok(prctl::set_dumpable(false)?)
}

/// Moves this process into a mount namespace that has only an empty, read-only root.
fn enter_empty_root() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    // Otherwise the mounts below would propagate to the host.
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;

    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_RDONLY;
    // Any directory that every user can access works as the mount point.
    mount(Some(SUBCOMMAND), "/proc", Some("tmpfs"), flags, Some("size=4k,nr_inodes=1"))?;

    chdir("/proc")?;
    // This stacks the old root on the new one, so it can be detached without a directory to hold it.
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    chdir("/")
}

/// Sets all user and group IDs to `id`, and drops the supplemental groups.
fn switch_user(id: u32) -> nix::Result<()> {
    let user = Uid::from_raw(id);
    let group = Gid::from_raw(id);

    // The groups change first, because a process that has left root can no longer change them.
    setgroups(&[])?;
    setresgid(group, group, group)?;
    setresuid(user, user, user)
}
