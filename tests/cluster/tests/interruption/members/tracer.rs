//! Runs a command, and injects a fault after one of its steps or one of its node's.
//!
//! A node has many threads, and strace counts the calls of each separately. So strace only reports each step and holds
//! the thread briefly, and this module counts the steps and injects the fault.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::Lab;

/// The calls that end a step: a write to the Raft log, or a change of a directory. The question mark allows for an
/// architecture that lacks one.
const FILE_CALLS: &str = "fdatasync,?rename,?renameat,renameat2,?unlink,unlinkat,?mkdir,mkdirat,?rmdir";

/// The call with which a command receives a node's response.
const RESPONSE_CALL: &str = "recvfrom";

/// How long a thread is held after a step, in microseconds.
const HOLD_MICROS: u32 = 30_000;

/// The timeout for one run of a command.
const RUN_LIMIT: Duration = Duration::from_secs(120);

/// How often to check whether a node has finished the work that a command has started.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What `mesh join` prints on success. It then keeps running.
const JOINED: &str = "joined the cluster";

/// What happens after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The command and its child processes are killed. Its steps are its responses and its changes to files.
    KillCommand,
    /// The disk is full from one of the command's steps on.
    FillDiskOfCommand,
    /// The node that serves the command is killed after one of its own steps.
    KillNode,
    /// The disk is full from one of the node's steps on.
    FillDiskOfNode,
}

impl Fault {
    fn follows_node(self) -> bool {
        matches!(self, Self::KillNode | Self::FillDiskOfNode)
    }

    /// Returns the first position worth testing. At 0, the fault precedes the command.
    pub(super) fn first_position(self) -> usize {
        usize::from(matches!(self, Self::KillCommand | Self::KillNode))
    }
}

/// The result of an interrupted command.
pub(super) struct Interrupted {
    /// The system call after which the fault was injected.
    pub(super) step: String,
    pub(super) has_succeeded: bool,
    pub(super) stderr: String,
}

enum Event {
    Trace(String),
    /// The command has closed its output.
    Exited,
    Joined,
}

/// A process group that is killed on drop.
struct Group(Child);

impl Group {
    fn spawn(command: &mut Command) -> Result<Self> {
        Ok(Self(command.process_group(0).stdin(Stdio::null()).spawn().context("cannot start a process")?))
    }

    fn kill(&self) {
        // It may have exited already.
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.kill();
        let _ = self.0.wait();
    }
}

/// Runs the lab's command, and injects `fault` after step number `position`. Returns `None` if there are fewer steps.
pub(super) fn run(lab: &Lab, fault: Fault, position: usize) -> Result<Option<Interrupted>> {
    let (sender, events) = channel();
    let errors = lab.cluster.root().join("stderr");

    let mut step = None;
    if position == 0 {
        lab.fill_disk()?;
        step = Some("the start".to_owned());
    }

    let _tracer = fault.follows_node().then(|| attach(lab.node().pid()?, &sender, &events)).transpose()?;
    let mut command = spawn(lab, fault, &errors, &sender)?;

    let deadline = Instant::now() + RUN_LIMIT;
    let disk = lab.node().dir.to_string_lossy();
    let mut count = 0;
    let mut has_succeeded = None;
    loop {
        match events.recv_timeout(POLL_INTERVAL) {
            Ok(Event::Trace(line)) if step.is_none() && is_step(&line, &disk) => {
                count += 1;
                if count == position {
                    inject(lab, fault, &command)?;
                    step = Some(line.replace(&*disk, "DISK"));
                }
            }
            Ok(Event::Trace(_)) => {}
            Ok(Event::Joined) => has_succeeded = Some(true),
            Ok(Event::Exited) => has_succeeded = Some(command.0.wait()?.success()),
            Err(RecvTimeoutError::Timeout) => match has_succeeded {
                Some(true) if step.is_none() && !(lab.is_idle)(lab) => {}
                Some(has_succeeded) => {
                    let stderr = fs::read_to_string(&errors)?;
                    ensure!(has_succeeded || step.is_some(), "the command failed without a fault: {stderr}");
                    return Ok(step.map(|step| Interrupted { step, has_succeeded, stderr }));
                }
                None => {}
            },
            Err(RecvTimeoutError::Disconnected) => unreachable!("this function holds a sender"),
        }

        ensure!(Instant::now() < deadline, "the command hangs after {step:?}: {}", fs::read_to_string(&errors)?);
    }
}

fn is_step(line: &str, disk: &str) -> bool {
    line.contains(disk) || line.contains(&format!("{RESPONSE_CALL}("))
}

fn inject(lab: &Lab, fault: Fault, command: &Group) -> Result<()> {
    match fault {
        Fault::KillCommand => command.kill(),
        Fault::KillNode => kill(Pid::from_raw(lab.node().pid()?.cast_signed()), Signal::SIGKILL)?,
        Fault::FillDiskOfCommand | Fault::FillDiskOfNode => lab.fill_disk()?,
    }
    Ok(())
}

/// Returns a strace that reports the successful `calls`, with the paths of descriptors.
fn strace(calls: &str) -> Command {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-y", "-z", "-s0", "--signal=none", &format!("--trace={calls}")]);
    strace.arg(format!("--inject={calls}:delay_exit={HOLD_MICROS}")).stderr(Stdio::piped());
    strace
}

/// Starts tracing a running node.
fn attach(pid: u32, sender: &Sender<Event>, events: &Receiver<Event>) -> Result<Group> {
    let mut tracer = Group::spawn(strace(FILE_CALLS).args(["-p", &pid.to_string()]))?;
    forward_trace(tracer.0.stderr.take().context("no pipe")?, sender.clone());

    loop {
        match events.recv_timeout(RUN_LIMIT)? {
            Event::Trace(line) if line.contains("attached") => return Ok(tracer),
            Event::Trace(line) if line.starts_with("strace:") => bail!("{line}"),
            _ => {}
        }
    }
}

/// Starts the command, under strace unless the fault follows the node's steps.
fn spawn(lab: &Lab, fault: Fault, errors: &Path, sender: &Sender<Event>) -> Result<Group> {
    // A full disk changes nothing between two responses.
    let mut command = match fault {
        Fault::KillCommand => strace(&format!("{FILE_CALLS},{RESPONSE_CALL}")),
        Fault::FillDiskOfCommand => strace(FILE_CALLS),
        Fault::KillNode | Fault::FillDiskOfNode => Command::new("env"),
    };

    // The shell separates the command's errors from the trace.
    File::create(errors)?;
    command.args(["sh", "-c", r#"exec "$@" 2>"$0""#]).arg(errors).arg(cluster::mesh()).args(&lab.arguments);
    let mut group = Group::spawn(command.env("PATH", lab.path()).stdout(Stdio::piped()))?;

    if let Some(trace) = group.0.stderr.take() {
        forward_trace(trace, sender.clone());
    }

    let output = BufReader::new(group.0.stdout.take().context("no pipe")?);
    let sender = sender.clone();
    std::thread::spawn(move || {
        let mut lines = output.lines().map_while(Result::ok);
        let has_joined = lines.any(|line| line.contains(JOINED));
        let _ = sender.send(if has_joined { Event::Joined } else { Event::Exited });

        // A closed pipe would be an error for the node.
        lines.for_each(drop);
    });
    Ok(group)
}

fn forward_trace(trace: impl Read + Send + 'static, sender: Sender<Event>) {
    std::thread::spawn(move || {
        let mut lines = BufReader::new(trace).lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.send(Event::Trace(line)))
    });
}
