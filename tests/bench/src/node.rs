//! One `mesh` process on loopback. Its ports are derived from its number. All its data is in one directory, so that a
//! later run can find its process by command line ([`stop_all`]).

use std::fs::{File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// Readiness timeout, for a busy machine. An idle one takes about a second.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// Timeout of each `mesh status --wait` call. Between calls, the process is checked for exit.
const READY_SECONDS: &str = "2";

/// Time to exit after SIGTERM. A node drains requests for 10 s.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// Timeout for a quorum change, for a busy machine.
pub(crate) const QUORUM_LIMIT: Duration = Duration::from_secs(60);

/// Polling interval for conditions that have no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Number of log lines shown when a node fails.
const SHOWN_LINES: usize = 12;

/// Base ports for the control endpoint and the API. Node numbers start at 1.
const PORTS: (u16, u16) = (27440, 26440);

/// A node's name, directory and ports, and its process while it runs.
#[derive(Debug)]
pub(crate) struct Node {
    /// `n1`, `n2`, ...
    pub(crate) name: String,
    /// `https://127.0.0.1:...`
    pub(crate) server: String,
    number: u16,
    mesh: PathBuf,
    dir: PathBuf,
    /// The chaos hooks file that slows its disk.
    hooks: Option<PathBuf>,
    child: Option<Child>,
}

impl Node {
    /// Describes a node that is not started yet, with its files under the given directory.
    pub(crate) fn new(mesh: &Path, dir: &Path, number: u16) -> Self {
        Self {
            name: format!("n{number}"),
            server: format!("https://127.0.0.1:{}", PORTS.1 + number),
            number,
            mesh: mesh.into(),
            dir: dir.into(),
            hooks: None,
            child: None,
        }
    }

    /// Adds a delay to each of the node's disk syncs.
    ///
    /// # Errors
    /// Fails if the hooks file cannot be written.
    pub(crate) fn slowed(self, by: Duration) -> Result<Self> {
        let hooks = self.data_dir().with_extension("hooks");
        std::fs::write(&hooks, serde_json::json!({ "diskDelayMillis": by.as_millis() }).to_string())?;
        Ok(Self { hooks: Some(hooks), ..self })
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.join(&self.name)
    }

    fn log_path(&self) -> PathBuf {
        self.dir.join(format!("{}.log", self.name))
    }

    /// Runs `mesh up`, or the `mesh join` command that `mesh token create` printed.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub(crate) fn start(&mut self, join: Option<&str>) -> Result<()> {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log = log.with_context(|| format!("cannot write {}", self.log_path().display()))?;
        let mut command = Command::new(&self.mesh);
        match join {
            None => command.arg("up"),
            Some(line) => command.args(line.split_whitespace().filter(|word| *word != "mesh")),
        };
        command.args(["--name", &self.name, "--listen", &format!("127.0.0.1:{}", PORTS.0 + self.number)]);
        command.args(["--no-pods", "--api-listen", &format!("127.0.0.1:{}", PORTS.1 + self.number), "--data-dir"]);
        command.arg(self.data_dir()).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        if let Some(hooks) = &self.hooks {
            command.arg("--chaos-hooks").arg(hooks);
        }
        for (variable, _) in std::env::vars().filter(|(name, _)| name.starts_with("MESH_")) {
            command.env_remove(variable);
        }
        // Use a separate process group, so that Ctrl-C stops this command but not the nodes.
        let child = command.process_group(0).spawn().with_context(|| format!("cannot run {}", self.mesh.display()))?;
        self.child = Some(child);
        Ok(())
    }

    /// Waits until the node is ready and returns the output of `mesh status -o json`.
    ///
    /// # Errors
    /// Fails with the end of the node's log if it exits or times out.
    pub(crate) fn ready(&mut self) -> Result<Value> {
        let deadline = Instant::now() + READY_LIMIT;
        loop {
            let output_result = self.cli(&["status", "--wait", READY_SECONDS, "-o", "json"]);
            if let Some(status) = self.child.as_mut().map(Child::try_wait).transpose()?.flatten() {
                bail!("node {} exited ({status}): {}", self.name, self.log_tail());
            }
            match output_result {
                Ok(text) => return Ok(serde_json::from_str(&text)?),
                Err(error) if Instant::now() >= deadline => {
                    return Err(error.context(format!("log of node {}: {}", self.name, self.log_tail())));
                }
                Err(_) => {}
            }
        }
    }

    /// Runs `mesh <arguments>` against this node and returns its output.
    ///
    /// # Errors
    /// Fails with the command's standard error.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.mesh);
        command.args(arguments).arg("--data-dir").arg(self.data_dir());
        let output = command.output().with_context(|| format!("cannot run {}", self.mesh.display()))?;
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        ensure!(output.status.success(), "mesh {}: {stderr}", arguments.join(" "));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Kills the node with SIGKILL.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub(crate) fn kill(&mut self) -> Result<()> {
        let mut child = self.child.take().with_context(|| format!("{} is not running", self.name))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Kills the node and removes its data, so that its number can be reused.
    ///
    /// # Errors
    /// Fails if it is not running or its files cannot be removed.
    pub(crate) fn wipe(mut self) -> Result<()> {
        self.kill()?;
        let dir = self.data_dir();
        // The marker file next to the data directory would prevent bootstrapping a new cluster here.
        let _ = std::fs::remove_file(dir.with_extension("node"));
        std::fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))
    }

    /// Returns the process ID.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub(crate) fn pid(&self) -> Result<u32> {
        self.child.as_ref().map(Child::id).with_context(|| format!("{} is not running", self.name))
    }

    fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        format!("\n{}", lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n"))
    }
}

/// Waits until each node sees all of them as voters.
///
/// # Errors
/// Fails with the name of a node that does not.
pub(crate) fn settled(nodes: &mut [Node]) -> Result<()> {
    let all = nodes.len();
    for node in nodes {
        eventually(QUORUM_LIMIT, || {
            let status = node.ready()?;
            let members = status["members"].as_array().map(Vec::as_slice).unwrap_or_default();
            let voters = members.iter().filter(|member| member["role"] == "voter").count();
            ensure!(voters == all, "{} sees {voters} voters instead of {all}", node.name);
            Ok(())
        })?;
    }
    Ok(())
}

/// Polls `check` until it succeeds.
///
/// # Errors
/// Returns the last error after `limit`.
pub(crate) fn eventually<T>(limit: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(error) if Instant::now() >= deadline => return Err(error.context(format!("timed out after {limit:?}"))),
            // awaited: another process
            Err(_) => sleep(POLL_INTERVAL),
        }
    }
}

/// Stops the nodes whose files are under the directory, and removes it.
///
/// # Errors
/// Fails if a node does not exit or the directory cannot be removed.
pub(crate) fn remove(dir: &Path) -> Result<()> {
    stop_all(dir)?;
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Stops every `mesh` process whose data directory is under the directory, regardless of who started it.
///
/// # Errors
/// Fails if one does not exit.
fn stop_all(dir: &Path) -> Result<()> {
    let found = processes(dir)?;
    for pid in &found {
        signal("TERM", *pid)?;
    }
    for pid in &found {
        let gone = eventually(STOP_LIMIT, || has_exited(*pid));
        if gone.is_err() {
            signal("KILL", *pid)?;
            eventually(STOP_LIMIT, || has_exited(*pid))?;
        }
    }
    Ok(())
}

fn has_exited(pid: u32) -> Result<()> {
    let state = File::open(format!("/proc/{pid}/stat")).and_then(std::io::read_to_string).unwrap_or_default();
    let state = state.rsplit(')').next().unwrap_or_default().trim_start().to_owned();
    // The main thread is a zombie while other threads still hold the process's files.
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    ensure!(state.is_empty() || state.starts_with('Z') && threads <= 1, "process {pid} has not exited");
    Ok(())
}

fn processes(dir: &Path) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").context("cannot list processes")? {
        let Ok(entry) = entry else { continue };
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let args: Vec<_> = line.split(|byte| *byte == 0).map(String::from_utf8_lossy).collect();
        let ours = args.windows(2).any(|pair| pair[0] == "--data-dir" && Path::new(&*pair[1]).starts_with(dir));
        let node = args.get(1).is_some_and(|command| command == "up" || command == "join");
        if ours && node {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Uses the shell's built-in `kill`, because the binary may not be installed.
pub(crate) fn signal(name: &str, pid: u32) -> Result<()> {
    let status =
        Command::new("sh").args(["-c", "kill -s \"$0\" \"$1\" 2> /dev/null", name, &pid.to_string()]).status()?;
    // The process may have exited already. The caller checks that.
    let _ = status;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_process_exit() {
        let mut child = Command::new("sleep").arg("60").spawn().expect("sleep runs");
        assert!(has_exited(child.id()).is_err());
        signal("KILL", child.id()).expect("signalled");
        child.wait().expect("it exited");
        assert!(has_exited(child.id()).is_ok());
    }

    #[test]
    fn ignores_unrelated_processes() {
        assert!(processes(Path::new("/no/such/folder")).expect("processes can be listed").is_empty());
    }
}
