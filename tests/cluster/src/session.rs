//! A persistent shell for running the manual's commands. State carries over from one command to the next.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::program::without_settings;

/// Printed after each command, with its exit code.
const END: &str = "@@ended";

/// The number of buffered output lines.
const LINES: usize = 4096;

/// Sets up a network namespace with only `lo`, so that the ports in the manual are free.
const ISOLATED: &str = "ip link set lo up && exec sh";

/// A running shell. Dropping it kills the shell and, if it is isolated, everything it started.
#[derive(Debug)]
pub struct Session {
    shell: Child,
    input: ChildStdin,
    output: Receiver<String>,
}

impl Session {
    /// Starts a shell in a directory, with `path` first in `PATH`. An `isolated` shell has its own network namespace.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn start(dir: &Path, path: &Path, isolated: bool, variables: &[(&str, String)]) -> Result<Self> {
        let mut command = match isolated {
            true => {
                let mut command = Command::new("unshare");
                command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", ISOLATED]);
                command
            }
            false => Command::new("sh"),
        };
        without_settings(&mut command);
        let old = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths(std::iter::once(path.to_owned()).chain(std::env::split_paths(&old)))?;
        command.env("PATH", path).env("HOME", dir).env_remove("KUBECONFIG").current_dir(dir);
        command.envs(variables.iter().map(|(name, value)| (name, value)));
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("cannot run a shell")?;
        let input = shell.stdin.take().context("the shell has no stdin")?;
        let output = shell.stdout.take().context("the shell has no stdout")?;
        let (sender, lines) = sync_channel(LINES);
        std::thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Ok(Self { shell, input, output: lines })
    }

    /// Runs a command and returns its exit code and merged stdout and stderr.
    ///
    /// # Errors
    /// Fails if it prints nothing for `limit` or exits the shell.
    pub fn run(&mut self, line: &str, limit: Duration) -> Result<(i32, String)> {
        writeln!(self.input, "{{ {line}\n}} 2>&1 < /dev/null; printf '\\n{END} %s\\n' $?")?;
        let mut printed = String::new();
        loop {
            let Ok(next) = self.output.recv_timeout(limit) else {
                bail!("`{line}` printed nothing for {limit:?} or exited the shell; output: {printed}");
            };
            if let Some(code) = next.strip_prefix(END) {
                return Ok((code.trim().parse()?, printed.trim().to_owned()));
            }
            printed += &next;
            printed.push('\n');
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Err(error) = self.shell.kill().and_then(|()| self.shell.wait()) {
            println!("a shell did not exit: {error}");
        }
    }
}
