//! Runs background processes, and reads their resource usage from `/proc`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use cluster::eventually;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::node::QUORUM_LIMIT;

/// A server that runs until dropped.
#[derive(Debug)]
pub(crate) struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts a command whose output goes to the file `log`.
    pub(crate) fn start(command: &mut Command, log: PathBuf) -> Result<Self> {
        let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);

        let child = command.spawn().with_context(|| format!("cannot run {}", command.get_program().display()))?;
        Ok(Self { child, log })
    }

    /// Polls `check` until it succeeds. Fails with the server's output if the server exits first.
    pub(crate) fn ready_when(mut self, mut check: impl FnMut() -> Result<()>) -> Result<Self> {
        let exit = eventually("the server is ready", QUORUM_LIMIT, || match self.child.try_wait()? {
            Some(status) => Ok(Some(status)),
            None => check().map(|()| None),
        });

        let output = format!("{}: {}", self.log.display(), fs::read_to_string(&self.log)?.trim());
        match exit.context(output.clone())? {
            Some(status) => bail!("a server exited ({status}): {output}"),
            None => Ok(self),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // SIGKILL would leave nginx's workers running.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill(Pid::from_raw(self.pid().cast_signed()), Signal::SIGTERM);
            let _ = eventually("the server exits", QUORUM_LIMIT, || self.child.try_wait()?.context("still running"));
        }

        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the contents of a file under `/proc/PID/task/TID` for each thread.
pub(crate) fn thread_files(pid: u32, file: &str) -> Vec<String> {
    let threads = Path::new(&format!("/proc/{pid}/task")).read_dir().into_iter().flatten().flatten();
    threads.filter_map(|thread| fs::read_to_string(thread.path().join(file)).ok()).collect()
}

pub(crate) fn children(pid: u32) -> Vec<u32> {
    thread_files(pid, "children").join(" ").split_whitespace().flat_map(str::parse).collect()
}

/// Returns a server's process and its workers, which are the children that run the same binary.
pub(crate) fn with_workers(pid: u32) -> Vec<u32> {
    let mut pids = children(pid);
    pids.retain(|child| executable(*child) == executable(pid));
    pids.push(pid);
    pids
}

pub(crate) fn executable(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/exe")).ok()
}

/// Returns the number after a field such as `VmRSS:` in a file under `/proc/PID`.
pub(crate) fn counter(pid: u32, file: &str, field: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).context("the process has exited")?;
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(value.with_context(|| format!("the kernel does not report {field}"))?.parse()?)
}

/// Lowers `VmHWM` to the current resident memory.
pub(crate) fn reset_peak_memory(pid: u32) -> Result<()> {
    Ok(fs::write(format!("/proc/{pid}/clear_refs"), "5")?)
}

/// Resident memory of a process, in MiB.
pub(crate) struct Memory {
    /// Anonymous memory.
    pub(crate) own: f64,
    /// File-backed memory, mostly the binary.
    pub(crate) files: f64,
}

impl Memory {
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).context("the process has exited")?;
        let all: BTreeMap<&str, f64> = text.lines().filter_map(parse_line).collect();
        let find = |name: &str| all.get(name).copied().with_context(|| format!("the kernel does not report {name}"));
        let own = find("Anonymous")?;
        Ok(Self { own, files: find("Rss")? - own })
    }
}

/// Parses a line such as `Rss:   1024 kB`.
fn parse_line(line: &str) -> Option<(&str, f64)> {
    let (name, size) = line.split_once(':')?;
    let kib: f64 = size.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some((name, kib / 1024.0))
}
