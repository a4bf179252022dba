//! Runs kubectl with a private home directory.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::program::{Program, ProgramOutput};
use crate::watch::{self, Collections, Watches};
use crate::{Access, Client, eventually, wait};

/// The number of output lines buffered for a long-running kubectl.
const LINES: usize = 1024;

/// How long to wait for an expected line from a long-running kubectl.
const LINE_LIMIT: Duration = Duration::from_secs(30);

/// A kubectl binary with its kubeconfig and cache directory.
#[derive(Clone, Debug)]
pub struct Kubectl {
    program: PathBuf,
    minor: u32,
    home: PathBuf,
    kubeconfig: PathBuf,
    more: Vec<(String, String)>,
}

impl Kubectl {
    /// Creates a kubectl that writes only under `root`. Each version and kubeconfig has its own cache.
    pub fn new(client: &Client, root: &Path, kubeconfig: PathBuf) -> Self {
        let user = kubeconfig.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let home = root.join(format!("home-{}-{user}", client.minor));
        Self { program: client.path.clone(), minor: client.minor, home, kubeconfig, more: Vec::new() }
    }

    /// Returns the minor version.
    pub fn minor(&self) -> u32 {
        self.minor
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.more.push((name.into(), value.into()));
        self
    }

    /// Returns a command. Arguments are split at whitespace outside single quotes.
    pub fn program(&self, arguments: &str) -> Program {
        self.with_settings(Program::new(&self.program, arguments))
    }

    /// Returns a shell command in which `kubectl` is this binary.
    ///
    /// # Errors
    /// Fails if the symlink cannot be created.
    pub fn shell(&self, line: &str) -> Result<Program> {
        let dir = self.home.join("bin");
        std::fs::create_dir_all(&dir)?;
        match std::os::unix::fs::symlink(&self.program, dir.join("kubectl")) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => return Err(error.into()),
            _ => {}
        }
        let old = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths(std::iter::once(dir).chain(std::env::split_paths(&old)))?;
        Ok(self.with_settings(Program::new(Path::new("/bin/sh"), "-c").arg(line)).env("PATH", path))
    }

    fn with_settings(&self, program: Program) -> Program {
        let program = program
            // Garbage collection takes a fifth of a short command's CPU time.
            .env("GOGC", "off")
            .env("GOMEMLIMIT", "256MiB")
            .env("HOME", &self.home)
            .env("KUBECACHEDIR", self.home.join("cache"))
            .env("KUBECONFIG", &self.kubeconfig);
        self.more.iter().fold(program, |program, (name, value)| program.env(name, value))
    }

    /// Runs kubectl to completion.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn run(&self, arguments: &str, input: &str) -> Result<ProgramOutput> {
        self.program(arguments).input(input).run()
    }

    /// Runs kubectl and expects success, with all `parts` (and no `!part`) in its output.
    ///
    /// # Errors
    /// Fails otherwise.
    pub fn prints(&self, arguments: &str, input: &str, parts: &[&str]) -> Result<String> {
        self.run(arguments, input)?.prints(parts)
    }

    /// Waits until kubectl succeeds with all `parts` (and no `!part`) in its output, and returns that output.
    ///
    /// # Errors
    /// Fails after `limit`.
    pub fn becomes(&self, arguments: &str, parts: &[&str], limit: Duration) -> Result<String> {
        self.until(arguments, limit, |output| output.prints(parts))
    }

    /// Waits until `check` accepts kubectl's output.
    ///
    /// `get` and `describe` are repeated only when a watch reports a change to an object that they read. Results that
    /// cannot be watched, such as logs and metrics, are polled.
    ///
    /// # Errors
    /// Returns the last error after `limit`.
    pub fn until<T>(
        &self,
        arguments: &str,
        limit: Duration,
        mut check: impl FnMut(ProgramOutput) -> Result<T>,
    ) -> Result<T> {
        if !arguments.split(' ').any(|word| word == "get" || word == "describe") {
            return eventually(arguments, limit, || check(self.run(arguments, "")?));
        }

        let start = Instant::now();
        let mut watched = None;
        loop {
            // The watches start before the command reads, so no change falls between the two.
            let watches = watched.as_ref().and_then(|collections| self.watch(collections).ok());
            let output = self.run(&format!("{} {arguments}", watch::LOG_REQUESTS), "")?;
            let read = watch::collections_read(&output.stderr);

            let error = match check(output) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };

            // awaited: nothing; this lets one check cover a burst of changes
            std::thread::sleep(wait::interval(start));

            let remaining = limit.saturating_sub(start.elapsed());
            let may_have_changed = watches.filter(|_| read == watched).is_none_or(|watches| watches.wait(remaining));
            if remaining.is_zero() || !may_have_changed {
                return Err(error).with_context(|| format!("timed out after {limit:?}"));
            }

            watched = read;
        }
    }

    fn watch(&self, collections: &Collections) -> Result<Watches> {
        Watches::open(&Access::new(&std::fs::read_to_string(&self.kubeconfig)?)?, collections)
    }

    /// Runs kubectl and expects failure, with all `parts` (and no `!part`) in its error output.
    ///
    /// # Errors
    /// Fails otherwise.
    pub fn fails_with(&self, arguments: &str, input: &str, parts: &[&str]) -> Result<String> {
        self.run(arguments, input)?.fails_with(parts)
    }

    /// Starts a long-running kubectl, such as `get -w`, `proxy` or `exec -i`.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn follow(&self, arguments: &str) -> Result<BackgroundKubectl> {
        let mut child = self.program(arguments).spawn_with_stdin(Stdio::piped())?;
        let (sender, lines) = sync_channel(LINES);
        let stdout = child.stdout.take().context("stdout is not piped")?;
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Ok(BackgroundKubectl { child, lines })
    }
}

/// A long-running kubectl. It is killed on drop.
#[derive(Debug)]
pub struct BackgroundKubectl {
    child: Child,
    lines: Receiver<String>,
}

impl BackgroundKubectl {
    /// Writes a line to kubectl's standard input.
    ///
    /// # Errors
    /// Fails if kubectl has exited.
    pub fn send_line(&self, line: &str) -> Result<()> {
        let mut stdin = self.child.stdin.as_ref().context("stdin is not piped")?;
        writeln!(stdin, "{line}").context("kubectl has exited")
    }

    /// Waits for a line that contains `part`.
    ///
    /// # Errors
    /// Fails, listing the other lines, on timeout or if kubectl exits first.
    pub fn wait_for_line(&self, part: &str) -> Result<String> {
        let deadline = Instant::now() + LINE_LIMIT;
        let mut others = Vec::new();
        loop {
            match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(part) => return Ok(line),
                Ok(line) => others.push(line),
                Err(why) => bail!("did not print {part:?} ({why}); it printed {others:?}"),
            }
        }
    }

    /// Waits until kubectl exits, and returns the last line of its error output.
    ///
    /// # Errors
    /// Fails after `limit`, or if kubectl exits with 0 or without a message.
    pub fn wait_for_failure(mut self, limit: Duration) -> Result<String> {
        let status = eventually("kubectl exits", limit, || self.child.try_wait()?.context("it still runs"))?;
        let errors = std::io::read_to_string(self.child.stderr.take().context("stderr is not piped")?)?;

        match errors.lines().last() {
            Some(message) if !status.success() => Ok(message.to_owned()),
            _ => bail!("kubectl ended with {status}, and printed {errors:?}"),
        }
    }
}

impl Drop for BackgroundKubectl {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
