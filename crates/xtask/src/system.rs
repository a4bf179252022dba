//! Finds, installs and runs tools outside the Rust toolchain.
//!
//! As root on Debian, missing packages are installed with `apt-get`. Otherwise the user is shown the command to run.

use std::env;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// A required tool and the Debian package that provides it.
#[derive(Debug)]
pub(crate) struct RequiredTool {
    /// The binary to find on the `PATH`.
    pub(crate) program: &'static str,
    /// The Debian package.
    pub(crate) package: &'static str,
    /// Why it is needed.
    pub(crate) reason: &'static str,
}

/// Installs the missing tools.
///
/// # Errors
/// Fails with the command to run if apt is unavailable or this is not root.
pub(crate) fn install(tools: &[RequiredTool]) -> Result<()> {
    let missing: Vec<&RequiredTool> = tools.iter().filter(|tool| find(tool.program).is_none()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    for tool in &missing {
        println!("missing: {} ({}), from the package {}", tool.program, tool.reason, tool.package);
    }
    let packages: Vec<&str> = missing.iter().map(|tool| tool.package).collect();
    let line = format!("sudo apt-get install --no-install-recommends -y {}", packages.join(" "));
    if find("apt-get").is_none() || !is_root() {
        bail!("system packages are missing; install them and run this again:\n  {line}");
    }
    apt_get(&["update", "-qq"])?;
    let mut arguments = vec!["install", "--no-install-recommends", "-y", "-qq"];
    arguments.extend(packages);
    apt_get(&arguments)
}

/// Unpacks a tool's Debian package into a directory without installing it. `apt` holds options that select writable
/// package lists.
///
/// # Errors
/// Fails if apt is missing or cannot find the package.
pub(crate) fn unpack(tool: &RequiredTool, dir: &Path, apt: &[String]) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let update: Vec<&str> = apt.iter().map(String::as_str).chain(["update", "-qq"]).collect();
    apt_get(&update)?;
    let mut download = Command::new("apt-get");
    download.args(apt).args(["download", "-qq", tool.package]).current_dir(dir);
    run(&mut download)?;
    let archive = archive(dir, tool.package)?;
    run(Command::new("dpkg-deb").arg("-x").arg(&archive).arg(dir))?;
    ensure!(dir.join("usr/bin").join(tool.program).is_file(), "{} has no {}", tool.package, tool.program);
    Ok(())
}

fn archive(dir: &Path, package: &str) -> Result<PathBuf> {
    let entries = std::fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
    let is_archive = |path: &PathBuf| {
        let name = path.file_name().map(OsStr::to_string_lossy).unwrap_or_default();
        name.starts_with(&format!("{package}_")) && name.ends_with(".deb")
    };
    let mut found: Vec<PathBuf> = entries.filter(is_archive).collect();
    found.sort();
    found.pop().context("apt-get downloaded nothing")
}

/// Finds a binary on the `PATH`.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Runs a command with its output visible to the user.
///
/// # Errors
/// Fails with the command line if it cannot start or exits with an error.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    let parts = std::iter::once(command.get_program()).chain(command.get_args());
    let line = parts.map(OsStr::to_string_lossy).collect::<Vec<_>>().join(" ");
    let status = command.status().with_context(|| format!("cannot run `{line}`"))?;
    ensure!(status.success(), "`{line}` failed ({status})");
    Ok(())
}

fn apt_get(arguments: &[&str]) -> Result<()> {
    run(Command::new("apt-get").args(arguments).env("DEBIAN_FRONTEND", "noninteractive"))
}

/// Returns whether this process runs as root.
pub(crate) fn is_root() -> bool {
    // `/proc/self` is owned by the process's user.
    use std::os::unix::fs::MetadataExt;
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
