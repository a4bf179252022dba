//! Tests that a command survives an interruption at every step that it persists.
//!
//! A clean run under strace discovers the steps, so a new step is covered without a change to its test. The command is
//! then killed before each step, and each step is made to fail for lack of space. The command is repeated after each
//! such fault.

mod trace;

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};

use self::trace::{Fault, Step};

/// A command, and the states before and after it.
pub trait Scenario {
    /// Returns the directory that has all files that the command changes.
    fn root(&self) -> &Path;

    /// Creates the state from before the command.
    ///
    /// # Errors
    /// Fails if the state cannot be created.
    fn reset(&mut self) -> Result<()>;

    /// Returns the command. Only its program, arguments and environment are used.
    fn command(&self) -> Command;

    /// Checks what must hold at every moment, such as that the old data exists.
    ///
    /// # Errors
    /// Says what is wrong.
    fn check_always(&mut self) -> Result<()>;

    /// Checks that the job is done.
    ///
    /// # Errors
    /// Says what is wrong.
    fn check_finished(&mut self) -> Result<()>;

    /// Returns a part of the message with which a second run may fail, because the first one had done the job.
    fn already_done(&self) -> Option<&str> {
        None
    }
}

/// Runs a scenario with each fault at each step, and returns the number of steps.
///
/// # Errors
/// Fails at the first fault that the command does not survive, and if it persists nothing.
pub fn interrupt_at_every_step(scenario: &mut impl Scenario) -> Result<usize> {
    // The trace is beside the root, so that it is not among the files that a scenario checks or resets.
    let log = scenario.root().with_extension("trace");

    // strace finds a step by its path, so it cannot find those of a temporary file with a random name.
    let mut steps = discover(scenario, &log)?;
    let repeated = discover(scenario, &log)?;
    steps.retain(|step| repeated.contains(step));
    ensure!(!steps.is_empty(), "the command changed nothing in {}", scenario.root().display());

    for step in &steps {
        for fault in [Fault::Kill, Fault::FullDisk] {
            interrupt(scenario, &log, step, fault).with_context(|| format!("{fault:?} at {step}"))?;
        }
    }

    Ok(steps.len())
}

/// Returns the steps of a run without faults.
fn discover(scenario: &mut impl Scenario, log: &Path) -> Result<Vec<Step>> {
    scenario.reset()?;
    let output = run_traced(scenario, log, &trace::observe())?;
    ensure!(output.status.success(), "the clean run failed: {}", describe(&output));
    check_end(scenario).context("after the clean run")?;

    Ok(trace::steps(&fs::read_to_string(log)?, &scenario.root().to_string_lossy()))
}

fn interrupt(scenario: &mut impl Scenario, log: &Path, step: &Step, fault: Fault) -> Result<()> {
    scenario.reset()?;
    let first = run_traced(scenario, log, &trace::inject(step, fault))?;
    ensure!(fault.is_in(&fs::read_to_string(log)?), "the command did not reach this step: {}", describe(&first));

    // A command may do without a step, but only if it still does its job.
    if first.status.success() {
        return check_end(scenario).with_context(|| format!("success was reported: {}", describe(&first)));
    }

    let names_cause = String::from_utf8_lossy(&first.stderr).to_lowercase().contains("no space");
    ensure!(fault != Fault::FullDisk || names_cause, "the error does not name the cause: {}", describe(&first));
    scenario.check_always().context("after the first run")?;

    let second = scenario.command().stdin(Stdio::null()).output()?;
    let message = String::from_utf8_lossy(&second.stderr);
    let was_done = scenario.already_done().is_some_and(|part| message.contains(part));
    ensure!(second.status.success() || was_done, "the second run failed: {}", describe(&second));

    check_end(scenario).with_context(|| format!("after the second run: {}", describe(&second)))
}

fn check_end(scenario: &mut impl Scenario) -> Result<()> {
    scenario.check_always()?;
    scenario.check_finished()
}

fn run_traced(scenario: &impl Scenario, log: &Path, options: &[String]) -> Result<Output> {
    let command = scenario.command();
    let mut strace = Command::new("strace");
    strace.args(options).arg("-o").arg(log).arg(command.get_program()).args(command.get_args());

    for (name, value) in command.get_envs() {
        match value {
            Some(value) => strace.env(name, value),
            None => strace.env_remove(name),
        };
    }

    strace.stdin(Stdio::null()).output().context("cannot run strace")
}

fn describe(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{}\n--- stdout\n{stdout}\n--- stderr\n{stderr}", output.status)
}

/// Replaces the directory `to` with an exact copy of `from`.
///
/// # Errors
/// Fails on an I/O error.
pub fn replace_with_copy(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }

    let status = Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to).status()?;
    ensure!(status.success(), "cannot copy {}", from.display());
    Ok(())
}

/// Returns whether any file below a directory has this content.
///
/// # Errors
/// Fails on an I/O error.
pub fn has_file_with(dir: &Path, content: &[u8]) -> Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;

        let is_found = if metadata.is_dir() {
            has_file_with(&entry.path(), content)?
        } else {
            metadata.is_file() && metadata.len() == content.len() as u64 && fs::read(entry.path())? == content
        };
        if is_found {
            return Ok(true);
        }
    }

    Ok(false)
}
