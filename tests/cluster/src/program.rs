//! Runs a command with a timeout and checks its output.

use std::ffi::OsStr;
use std::fmt;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// The default timeout: several times what the slowest command takes on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The maximum length of output shown in a message.
const SHOWN: usize = 4000;

/// A command to run.
#[derive(Debug)]
pub struct Program {
    command: Command,
    input: Vec<u8>,
    limit: Duration,
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct ProgramOutput {
    line: String,
    /// The exit code, or `None` if a signal killed it.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Program {
    /// Creates a command. `arguments` is split at whitespace outside single quotes.
    pub fn new(path: &Path, arguments: &str) -> Self {
        let mut command = Command::new(path);
        command.args(split_args(arguments));
        without_settings(&mut command);
        Self { command, input: Vec::new(), limit: LIMIT }
    }

    /// Adds one argument without splitting it.
    #[must_use]
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.command.arg(argument);
        self
    }

    /// Sets an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the standard input.
    #[must_use]
    pub fn input(mut self, input: impl Into<Vec<u8>>) -> Self {
        self.input = input.into();
        self
    }

    /// Sets the timeout.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Starts the command with its output piped to the caller.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn spawn(self) -> Result<Child> {
        self.spawn_with_stdin(Stdio::null())
    }

    pub(crate) fn spawn_with_stdin(mut self, stdin: Stdio) -> Result<Child> {
        self.command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped());
        let program = PathBuf::from(self.command.get_program());
        self.command.spawn().with_context(|| format!("cannot run {}", program.display()))
    }

    /// Runs the command to completion.
    ///
    /// # Errors
    /// Fails if it does not start or times out. On timeout it is killed.
    pub fn run(mut self) -> Result<ProgramOutput> {
        let line = self.line();
        self.command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.command.spawn().with_context(|| format!("cannot run `{line}`"))?;
        let mut stdin = child.stdin.take();
        let input = std::mem::take(&mut self.input);
        std::thread::spawn(move || {
            // A program may close its input without reading it, which is not an error.
            stdin.as_mut().map(|stdin| stdin.write_all(&input))
        });
        let stdout = drain(child.stdout.take());
        let stderr = drain(child.stderr.take());
        let Ok(stdout) = stdout.recv_timeout(self.limit) else {
            child.kill()?;
            child.wait()?;
            let errors = stderr.recv_timeout(LIMIT).unwrap_or_default();
            bail!("`{line}` ran longer than {:?}; stderr: {}", self.limit, shown(&errors));
        };
        let stderr = stderr.recv_timeout(self.limit).with_context(|| format!("`{line}` kept its error output open"))?;
        let code = child.wait()?.code();
        Ok(ProgramOutput { line, code, stdout, stderr })
    }

    fn line(&self) -> String {
        let program = Path::new(self.command.get_program()).file_name().unwrap_or_default();
        let args = std::iter::once(program).chain(self.command.get_args());
        args.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ")
    }
}

/// Reads a pipe to EOF on a separate thread.
fn drain(pipe: Option<impl Read + Send + 'static>) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // Keep what was read before an error.
            let _ = pipe.read_to_end(&mut bytes);
        }
        // The receiver is gone if the program timed out.
        let _ = sender.send(String::from_utf8_lossy(&bytes).into_owned());
    });
    receiver
}

impl ProgramOutput {
    /// Expects success and returns stdout, which must contain all `parts` and no `!part`.
    ///
    /// # Errors
    /// Fails otherwise, showing the command and its output.
    pub fn prints(self, parts: &[&str]) -> Result<String> {
        ensure!(self.code == Some(0), "failed: {self}");
        let missing = missing(&self.stdout, parts);
        ensure!(missing.is_empty(), "stdout should contain {missing:?}: {self}");
        Ok(self.stdout)
    }

    /// Expects failure and returns stderr, which must contain all `parts` and no `!part`.
    ///
    /// # Errors
    /// Fails otherwise, showing the command and its output.
    pub fn fails_with(self, parts: &[&str]) -> Result<String> {
        ensure!(self.code.is_some_and(|code| code != 0), "should have failed: {self}");
        let missing = missing(&self.stderr, parts);
        ensure!(missing.is_empty(), "stderr should contain {missing:?}: {self}");
        Ok(self.stderr)
    }
}

impl fmt::Display for ProgramOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, code, stdout, stderr } = self;
        write!(f, "`{}` exited with {code:?}", shown(line))?;
        write!(f, "\n--- stdout\n{}\n--- stderr\n{}", shown(stdout), shown(stderr))
    }
}

/// Removes the `MESH_*` variables, which would configure a node, and `JOURNAL_STREAM`, because the output does not go
/// to the journal.
pub(crate) fn without_settings(command: &mut Command) {
    let settings = std::env::vars_os().map(|(name, _)| name);
    let ours = settings.filter(|name| name.to_string_lossy().starts_with("MESH_") || *name == "JOURNAL_STREAM");
    ours.for_each(|name| {
        command.env_remove(name);
    });
}

fn missing<'a>(text: &str, parts: &[&'a str]) -> Vec<&'a str> {
    let holds = |part: &str| match part.strip_prefix('!') {
        Some(unwanted) => !text.contains(unwanted),
        None => text.contains(part),
    };
    parts.iter().copied().filter(|part| !holds(part)).collect()
}

fn shown(text: &str) -> String {
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], text.len()),
        None => text.to_owned(),
    }
}

/// Splits at whitespace outside single quotes.
fn split_args(line: &str) -> Vec<String> {
    let mut args = Vec::new();
    let mut word = None::<String>;
    let mut quoted = false;
    for letter in line.chars() {
        match letter {
            '\'' => {
                quoted = !quoted;
                word.get_or_insert_default();
            }
            _ if letter.is_whitespace() && !quoted => args.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    args.extend(word);
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_at_whitespace_outside_quotes() {
        assert_eq!(split_args("get  cm a --x='b c' ''"), ["get", "cm", "a", "--x=b c", ""]);
    }

    #[test]
    fn captures_and_checks_output() {
        let run = |script: &str| Program::new(Path::new("sh"), "-c").arg(script).input("in").run().unwrap();
        assert_eq!(run("cat").prints(&["in", "!out"]).unwrap(), "in");
        run("echo bad >&2; exit 3").fails_with(&["bad"]).unwrap();
        assert!(run("exit 3").prints(&[]).is_err() && run("true").fails_with(&[]).is_err());
    }

    #[test]
    fn kills_program_on_timeout() {
        let late = Program::new(Path::new("cat"), "/dev/zero").limit(Duration::from_millis(10));
        let never = Program::new(Path::new("tail"), "-f /dev/null").limit(Duration::from_millis(10));
        drop(late);
        assert!(never.run().unwrap_err().to_string().contains("ran longer"));
    }
}
