//! Finds and runs programs outside the Rust toolchain.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Returns the directories of the `PATH`, and those that only root's `PATH` has on Debian.
pub fn search_path() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]).collect()
}

/// Finds a binary in the [`search_path`].
pub fn find(program: &str) -> Option<PathBuf> {
    search_path().into_iter().map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Runs a command with its output visible to the user.
///
/// # Errors
/// Fails with the command line if it cannot start or exits with an error.
pub fn run(command: &mut Command) -> Result<()> {
    let parts = std::iter::once(command.get_program()).chain(command.get_args());
    let line = parts.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");

    let status = command.status().with_context(|| format!("cannot run `{line}`"))?;
    ensure!(status.success(), "`{line}` failed ({status})");
    Ok(())
}

/// Runs a command and returns its standard output.
///
/// # Errors
/// Fails with its error output if it cannot start or exits with an error.
pub fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.success(), "{name} failed: {}", String::from_utf8_lossy(&output.stderr).trim());

    Ok(String::from_utf8(output.stdout)?)
}

/// Returns a command that runs as root, through sudo if necessary.
pub fn as_root(program: impl AsRef<OsStr>) -> Command {
    if !is_root() {
        let mut sudo = Command::new("sudo");
        sudo.arg(program);
        return sudo;
    }

    // A plain `su` keeps the user's PATH.
    let mut command = Command::new(program);
    command.envs(env::join_paths(search_path()).map(|path| ("PATH", path)));
    command
}

/// Returns whether [`as_root`] can work.
pub fn can_become_root() -> bool {
    is_root() || find("sudo").is_some()
}

/// Returns whether this process runs as root.
pub fn is_root() -> bool {
    // `/proc/self` is owned by the process's user.
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_on_the_path() {
        assert!(find("sh").is_some());
        assert!(find("no-such-program-anywhere").is_none());
    }

    #[test]
    fn error_includes_command_line() {
        let error = run(Command::new("sh").args(["-c", "exit 3"])).expect_err("the command should fail");
        assert!(error.to_string().contains("sh -c exit 3"), "{error}");
    }
}
