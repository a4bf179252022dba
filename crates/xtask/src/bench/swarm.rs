//! A process with many workers in it (`actors/examples/swarm`). Main type: [`Swarm`].

use std::{
    fs::File,
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::{lab::Programs, said};

/// Runs a program a little behind others: on machines of their own, workers would take no processor from voters, nor wait for it. And without rights: volumes are
/// folders then, where one kernel would have the mounts of a thousand.
const APART: [&str; 5] = ["-n", "2", "setpriv", "--bounding-set=-all", "--inh-caps=-all"];

/// Dropped, it is killed.
#[derive(Debug)]
pub(crate) struct Swarm {
    child: Child,
    log: PathBuf,
}

impl Swarm {
    /// With one worker. `line`: what `mesh token create` printed; `first`: the number of its first worker.
    pub(crate) fn start(programs: &Programs, line: &str, first: u32) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["mesh", "join", address, .., "--token", token] = words[..] else { anyhow::bail!("no line to join by") };
        let log = programs.folder.join(format!("swarm-{first}.log"));
        let mut command = Command::new("nice");
        command.args(APART).arg(programs.swarm.as_ref().context("the swarm was not built")?);
        command.args([address, token]).arg(programs.folder.join("w")).arg(first.to_string());
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?).spawn()?;
        let mut swarm = Self { child, log };
        swarm.grow(1)?;
        swarm.hurry_signs_of_life()?;
        Ok(swarm)
    }

    /// A worker with a machine of its own shows that it lives however much it has to do: that thread is not behind others.
    fn hurry_signs_of_life(&self) -> Result<()> {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", self.pid()))?.flatten();
        let is_urgent = |name: String| name.trim() == "urgent";
        let thread = threads.find(|thread| std::fs::read_to_string(thread.path().join("comm")).is_ok_and(is_urgent));
        let thread = thread.context("the swarm has no thread for signs of life")?.file_name();
        said(Command::new("renice").args(["-n", "0", "-p"]).arg(thread)).map(drop)
    }

    /// Has workers join, 200 at once, until it has so many.
    pub(crate) fn grow(&mut self, workers: u32) -> Result<()> {
        writeln!(self.child.stdin.as_mut().context("it has an input")?, "{workers}")?;
        let mut answer = String::new();
        BufReader::new(self.child.stdout.as_mut().context("it has an output")?).read_line(&mut answer)?;
        ensure!(!answer.is_empty(), "the swarm ended: {}", self.last_words()?);
        Ok(())
    }

    /// How often one of its workers gave up joining, and was started again.
    pub(crate) fn restarts(&self) -> Result<usize> {
        Ok(std::fs::read_to_string(&self.log)?.matches("starts again").count())
    }

    fn last_words(&self) -> Result<String> {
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
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
