//! Builds workspace binaries, showing cargo's progress, and returns their paths.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// The fields used from a `cargo build --message-format json` message.
#[derive(Deserialize)]
struct Message {
    target: Option<Target>,
    profile: Option<Profile>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Runs `cargo build` with the arguments in `what` and returns each executable by name.
///
/// # Errors
/// Fails if the build fails. The compiler's messages go to standard error.
pub fn build(root: &Path, profile: &str, what: &[&str]) -> Result<BTreeMap<String, PathBuf>> {
    run(cargo(&["build", "--profile", profile]).args(what).current_dir(root))
}

/// Like [`build`], but cross-compiles if a target is given. Uses Debian's cross compiler as the linker unless another
/// is configured.
///
/// # Errors
/// See [`build`].
pub fn build_for(root: &Path, profile: &str, target: Option<&str>, what: &[&str]) -> Result<BTreeMap<String, PathBuf>> {
    let Some(target) = target else { return build(root, profile, what) };

    let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
    let mut command = cargo(&["build", "--profile", profile, "--target", target]);
    if std::env::var_os(&linker).is_none() {
        command.env(linker, format!("{}-linux-gnu-gcc", processor(target)));
    }

    run(command.args(what).current_dir(root))
}

/// Returns a target's architecture, as `uname -m` prints it.
pub fn processor(target: &str) -> &str {
    target.split_once('-').map_or(target, |(processor, _)| processor)
}

/// Builds a command for the cargo that runs this binary.
pub fn cargo(arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = without_package_variables(Command::new(program));
    command.args(arguments);
    command
}

/// Removes the variables that `cargo run` sets for this binary. Otherwise ring and its dependents are rebuilt whenever
/// the caller changes.
pub fn without_package_variables(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }

    command
}

/// Runs a `cargo build` command, and returns each executable except the tests by name.
///
/// # Errors
/// See [`build`].
pub fn run(command: &mut Command) -> Result<BTreeMap<String, PathBuf>> {
    command.args(["--locked", "--message-format", "json-render-diagnostics"]);
    let mut child = command.stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
    let output = child.stdout.take().context("cargo has no output")?;

    let mut built = BTreeMap::new();
    for line in BufReader::new(output).lines() {
        let Ok(message) = serde_json::from_str::<Message>(&line?) else { continue };

        // The unit tests of a binary have its name.
        if message.profile.is_some_and(|profile| profile.test) {
            continue;
        }

        if let (Some(target), Some(executable)) = (message.target, message.executable) {
            built.insert(target.name, executable);
        }
    }

    let status = child.wait()?;
    ensure!(status.success(), "cargo build failed ({status})");
    Ok(built)
}
