//! A process that runs many workers (`actors/examples/swarm`).

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::lab::Programs;
use crate::output_of;

/// Arguments to `nice` that lower the priority and drop capabilities. On separate machines, workers would not compete
/// with voters for CPU. Without capabilities, volumes are plain directories, so one kernel does not hold the mounts of
/// a thousand nodes.
const NICE_ARGS: [&str; 5] = ["-n", "2", "setpriv", "--bounding-set=-all", "--inh-caps=-all"];

/// The process is killed on drop.
#[derive(Debug)]
pub(crate) struct Swarm {
    child: Child,
    log: PathBuf,
}

impl Swarm {
    /// Starts the process with one worker. `line` is the output of `mesh token create`, and `first` is the first
    /// worker's number.
    pub(crate) fn start(programs: &Programs, line: &str, first: u32) -> Result<Self> {
        let args: Vec<&str> = line.split_whitespace().collect();
        let ["mesh", "join", address, .., "--token", token] = args[..] else {
            anyhow::bail!("cannot parse the join command")
        };
        let log = programs.dir.join(format!("swarm-{first}.log"));
        let mut command = Command::new("nice");
        command.args(NICE_ARGS).arg(programs.swarm.as_ref().context("the swarm was not built")?);
        command.args([address, token]).arg(programs.dir.join("w")).arg(first.to_string());
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?).spawn()?;
        let mut swarm = Self { child, log };
        swarm.grow(1)?;
        swarm.prioritize_heartbeats()?;
        Ok(swarm)
    }

    /// Restores the heartbeat thread's priority. A worker on its own machine sends heartbeats however busy it is.
    fn prioritize_heartbeats(&self) -> Result<()> {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()))?.flatten();
        let is_urgent = |name: String| name.trim() == "urgent";
        let thread = threads.find(|thread| std::fs::read_to_string(thread.path().join("comm")).is_ok_and(is_urgent));
        let thread = thread.context("the swarm has no heartbeat thread")?.file_name();
        output_of(Command::new("renice").args(["-n", "0", "-p"]).arg(thread)).map(drop)
    }

    /// Joins workers, 200 at a time, until there are `workers`.
    pub(crate) fn grow(&mut self, workers: u32) -> Result<()> {
        writeln!(self.child.stdin.as_mut().context("stdin is not piped")?, "{workers}")?;
        let mut response = String::new();
        BufReader::new(self.child.stdout.as_mut().context("stdout is not piped")?).read_line(&mut response)?;
        ensure!(!response.is_empty(), "the swarm exited: {}", self.last_error()?);
        Ok(())
    }

    /// Returns how many times a worker gave up joining and was restarted.
    pub(crate) fn restarts(&self) -> Result<usize> {
        Ok(std::fs::read_to_string(&self.log)?.matches("starts again").count())
    }

    fn last_error(&self) -> Result<String> {
        let log = std::fs::read_to_string(&self.log)?;
        Ok(log[log.rfind("Error: ").unwrap_or(0)..].into())
    }

    /// Process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
