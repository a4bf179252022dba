//! One `mesh` process with its ports, data directory and log.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::ports::{Ports, reserve};
use crate::program::{Program, without_settings};
use crate::{eventually, mesh};

/// How long a node may take to start on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How long a node may take to exit after SIGTERM. It drains requests for up to 10 s.
const STOP_LIMIT: Duration = Duration::from_secs(30);

/// The number of output lines buffered for the test. Further lines are only logged.
const LINES: usize = 256;

/// The number of log lines that a failed test shows.
const SHOWN_LINES: usize = 80;

/// How a node is started.
#[derive(Clone, Copy, Debug)]
pub enum Launch<'a> {
    /// `mesh up`.
    Up,
    /// The join command that `mesh up` or `mesh token create` printed.
    Join(&'a str),
}

/// A node, running or not. Killed on drop.
#[derive(Debug)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The listen addresses.
    pub ports: Ports,
    log: PathBuf,
    process: Option<Process>,
}

#[derive(Debug)]
struct Process {
    child: Child,
    lines: Mutex<Receiver<String>>,
}

impl Node {
    /// Creates a stopped node whose files are under `root`.
    ///
    /// # Errors
    /// Fails if no port is free.
    pub fn new(root: &Path, name: &str) -> Result<Self> {
        let dir = root.join(name);
        let log = root.join(format!("{name}.log"));
        Ok(Self { name: name.into(), dir, ports: reserve()?, log, process: None })
    }

    /// Returns the command that starts this node, for tests of startup failures. Run it with [`Program::run`].
    pub fn program(&self, launch: Launch<'_>, more: &str) -> Program {
        self.arguments(launch, more).into_iter().fold(Program::new(mesh(), ""), Program::arg).limit(START_LIMIT)
    }

    /// Starts the node without waiting.
    ///
    /// # Errors
    /// Fails if it is already running or cannot be spawned.
    pub fn launch(&mut self, launch: Launch<'_>, more: &str) -> Result<()> {
        ensure!(self.process.is_none(), "{} is already running", self.name);
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let mut command = Command::new(mesh());
        command.args(self.arguments(launch, more)).stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(log.try_clone()?);
        without_settings(&mut command);
        let mut child = command.spawn().with_context(|| format!("cannot run {}", mesh().display()))?;
        let (sender, lines) = sync_channel(LINES);
        let stdout = child.stdout.take();
        std::thread::spawn(move || stdout.map(|stdout| copy(stdout, log, &sender)));
        self.process = Some(Process { child, lines: lines.into() });
        Ok(())
    }

    /// Starts the node, waits until it reports that it is up, and returns that line.
    ///
    /// # Errors
    /// Fails like [`Node::launch`], or if the node exits instead.
    pub fn start(&mut self, launch: Launch<'_>) -> Result<String> {
        self.launch(launch, "")?;
        let part = match launch {
            Launch::Up => "Node ",
            Launch::Join(_) => "joined",
        };
        self.wait_for_line(part)
    }

    fn arguments(&self, launch: Launch<'_>, more: &str) -> Vec<String> {
        let mut arguments: Vec<String> = match launch {
            Launch::Up => vec!["up".into()],
            Launch::Join(line) => line.split_whitespace().filter(|word| *word != "mesh").map(Into::into).collect(),
        };
        let Ports { control, api } = self.ports;
        let ours =
            [("--name", self.name.clone()), ("--listen", control.to_string()), ("--api-listen", api.to_string())];
        for (flag, value) in ours.into_iter().chain([("--data-dir", self.dir.display().to_string())]) {
            if !more.contains(flag) {
                arguments.extend([flag.into(), value]);
            }
        }

        // The default file belongs to this machine's real node.
        if !more.contains("--config") {
            arguments.push("--config=/dev/null".into());
        }
        arguments.push("--no-pods".into());
        arguments.extend(more.split_whitespace().map(Into::into));
        arguments
    }

    /// Waits for a line on standard output that contains `part`.
    ///
    /// # Errors
    /// Fails on timeout or if the process exits first.
    pub fn wait_for_line(&self, part: &str) -> Result<String> {
        let process = self.process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let lines = process.lines.lock().expect("the lock is not poisoned");
        let deadline = Instant::now() + START_LIMIT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match lines.recv_timeout(left) {
                Ok(line) if line.contains(part) => return Ok(line),
                Ok(_) => {}
                Err(why) => bail!("{} did not print {part:?} ({why}): {}", self.name, self.log()),
            }
        }
    }

    /// Returns the command `mesh <arguments> --data-dir ...` for this node.
    pub fn command(&self, arguments: &str) -> Program {
        Program::new(mesh(), arguments).arg("--data-dir").arg(&self.dir)
    }

    /// Waits until the node is ready and returns `mesh status -o json`.
    ///
    /// # Errors
    /// Fails if it is not ready within a minute.
    pub fn ready(&self) -> Result<Value> {
        let output = self.command("status --wait 60 -o json").limit(START_LIMIT * 2).run()?.prints(&[])?;
        Ok(serde_json::from_str(&output)?)
    }

    /// Returns the current `mesh status -o json`.
    ///
    /// # Errors
    /// Fails if the node is not running.
    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.command("status -o json").run()?.prints(&[])?)?)
    }

    /// Returns whether the test has started the process and not stopped it.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Returns the process ID.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn pid(&self) -> Result<u32> {
        let process = self.process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        Ok(process.child.id())
    }

    /// Kills the node with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn kill9(&mut self) -> Result<()> {
        let mut process = self.process.take().with_context(|| format!("{} is not running", self.name))?;
        process.child.kill()?;
        process.child.wait()?;
        Ok(())
    }

    /// Pauses the node with SIGSTOP. Its connections stay open.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::SIGSTOP)
    }

    /// Resumes the node with SIGCONT.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::SIGCONT)
    }

    /// Caps the heap and other private memory of the running process. An allocation beyond the cap aborts it.
    ///
    /// # Errors
    /// If the node is not running, or `prlimit` fails.
    pub fn limit_memory(&self, bytes: u64) -> Result<()> {
        let process = self.process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let arguments = format!("--pid {} --data={bytes} --core=0", process.child.id());
        Program::new(Path::new("prlimit"), &arguments).run()?.prints(&[])?;
        Ok(())
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        Ok(kill(Pid::from_raw(i32::try_from(process.child.id())?), signal)?)
    }

    /// Sends SIGTERM and waits for the node to exit.
    ///
    /// # Errors
    /// Fails if it does not exit successfully in time.
    pub fn stop(&mut self) -> Result<()> {
        self.signal(Signal::SIGTERM)?;
        let status = self.wait_for_exit()?;
        ensure!(status.success(), "{} stopped with {status}: {}", self.name, self.log());
        Ok(())
    }

    /// Waits for the node to exit by itself.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for_exit(&mut self) -> Result<ExitStatus> {
        let process = self.process.as_mut().with_context(|| format!("{} is not running", self.name))?;
        let child = &mut process.child;
        let poll = || child.try_wait()?.context("still running");
        let status = eventually("the node exits", STOP_LIMIT, poll)?;
        self.process = None;
        Ok(status)
    }

    /// Returns the last lines of the node's log.
    pub fn log(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.process.is_some() {
            // It may have exited already.
            let _ = self.kill9();
        }
        if std::thread::panicking() {
            println!("--- {} ({})\n{}", self.name, self.ports.control, self.log());
        }
    }
}

/// Writes each line to the log and offers it to the test.
fn copy(stdout: ChildStdout, mut log: File, lines: &SyncSender<String>) {
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        // A failed log write must not stop the test from getting the line.
        let _ = writeln!(log, "{line}");
        let _ = lines.try_send(line);
    }
}
