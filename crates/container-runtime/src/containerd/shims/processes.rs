//! Finds and kills runc shims through `/proc`, because containerd has no API for a shim without a task. All functions
//! block.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use sha2::{Digest, Sha256};

const PROGRAM: &str = "containerd-shim-runc-v2";

/// The default directory of shim sockets.
const SOCKETS: &str = "/run/containerd/s";

/// A running shim.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShimProcess {
    pid: Pid,
    /// The container for which it was started.
    pub(crate) id: String,
    namespace: String,
    /// The socket of its containerd.
    address: String,
}

impl ShimProcess {
    /// Lists the shims of one namespace of the containerd at `socket`.
    pub(crate) fn list(socket: &Path, namespace: &str) -> io::Result<Vec<Self>> {
        let shims = processes()?.filter_map(Self::read);
        Ok(shims.filter(|shim| shim.namespace == namespace && shim.belongs_to(socket)).collect())
    }

    /// Kills the shim unless it has a child process, such as a container. Returns whether it did.
    pub(crate) fn kill_if_childless(&self) -> io::Result<bool> {
        // The handle stays with this process if its PID is reused.
        let handle = match pidfd_open(self.pid, PidfdFlags::empty()) {
            Err(Errno::SRCH) => return Ok(false),
            result => result?,
        };

        // The PID may have been reused before the handle was opened.
        if Self::read(self.pid).as_ref() != Some(self) {
            return Ok(false);
        }
        if processes()?.any(|pid| parent(pid) == Some(self.pid)) {
            return Ok(false);
        }

        // A shim does not exit on SIGTERM.
        match pidfd_send_signal(handle, Signal::KILL) {
            Err(Errno::SRCH) => return Ok(false),
            result => result?,
        }

        // A socket that is elsewhere disappears at the next boot.
        let name = Sha256::digest(format!("{}/{}/{}", self.address, self.namespace, self.id));
        let _ = fs::remove_file(Path::new(SOCKETS).join(container_types::hex(&name)));
        Ok(true)
    }

    /// Describes a process, or returns `None` if it is gone or is not a serving shim.
    fn read(pid: Pid) -> Option<Self> {
        // Reading the command line of an arbitrary process can block on its memory.
        if !fs::read_to_string(proc_path(pid, "comm")).ok()?.starts_with("containerd-shim") {
            return None;
        }

        Self::parse(pid, &fs::read_to_string(proc_path(pid, "cmdline")).ok()?)
    }

    /// Parses a command line whose arguments end in NUL.
    pub(crate) fn parse(pid: Pid, command_line: &str) -> Option<Self> {
        let arguments: Vec<&str> = command_line.split_terminator('\0').collect();

        // containerd also runs the binary briefly to start a shim, and to clean up after one.
        if !Path::new(arguments.first()?).ends_with(PROGRAM) || matches!(*arguments.last()?, "start" | "delete") {
            return None;
        }

        let flag = |name: &str| arguments.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1].to_owned());
        Some(Self { pid, id: flag("-id")?, namespace: flag("-namespace")?, address: flag("-address")? })
    }

    /// Returns whether the shim serves the containerd at `socket`. A containerd inside a container can have the same
    /// address, so this compares files instead of paths.
    fn belongs_to(&self, socket: &Path) -> bool {
        is_same_file(&proc_path(self.pid, "ns/pid"), Path::new("/proc/self/ns/pid"))
            && is_same_file(&proc_path(self.pid, &format!("root/{}", self.address)), socket)
    }
}

fn processes() -> io::Result<impl Iterator<Item = Pid>> {
    let entries = fs::read_dir("/proc")?.flatten();
    Ok(entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)))
}

fn parent(pid: Pid) -> Option<Pid> {
    // The process's name in this file need not be UTF-8.
    let status = fs::read(proc_path(pid, "status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    Pid::from_raw(status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()?)
}

fn proc_path(pid: Pid, file: &str) -> PathBuf {
    format!("/proc/{}/{file}", pid.as_raw_nonzero()).into()
}

fn is_same_file(first: &Path, second: &Path) -> bool {
    match (fs::metadata(first), fs::metadata(second)) {
        (Ok(first), Ok(second)) => first.dev() == second.dev() && first.ino() == second.ino(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_only_serving_runc_shims() {
        let id = |line: &str| ShimProcess::parse(Pid::INIT, &line.replace(' ', "\0")).map(|shim| shim.id);

        assert_eq!(id("/bin/containerd-shim-runc-v2 -namespace n -id a -address /s ").as_deref(), Some("a"));
        assert_eq!(id("/bin/containerd-shim-runc-v2 -namespace n -id a -address /s delete "), None);
        assert_eq!(id("/bin/containerd-shim-kata-v2 -namespace n -id a -address /s "), None);
        assert_eq!(id(""), None);
    }
}
