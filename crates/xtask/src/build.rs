//! Builds workspace binaries, showing cargo's progress, and returns their paths.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::test::cargo;

/// The fields used from a `cargo build --message-format json` message.
#[derive(Deserialize)]
struct Message {
    target: Option<Target>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

/// Runs `cargo build` with the arguments in `what` and returns each executable by name.
///
/// # Errors
/// Fails if the build fails. The compiler's messages go to standard error.
pub(crate) fn build(root: &Path, profile: &str, what: &[&str]) -> Result<BTreeMap<String, PathBuf>> {
    run(cargo(&["build", "--profile", profile]).args(what).current_dir(root))
}

/// Like [`build`], but cross-compiles if a target is given. Uses Debian's cross compiler as the linker unless another
/// is configured.
///
/// # Errors
/// See [`build`].
pub(crate) fn build_for(
    root: &Path,
    profile: &str,
    target: Option<&str>,
    what: &[&str],
) -> Result<BTreeMap<String, PathBuf>> {
    let Some(target) = target else { return build(root, profile, what) };
    let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
    let mut command = cargo(&["build", "--profile", profile, "--target", target]);
    if std::env::var_os(&linker).is_none() {
        command.env(linker, format!("{}-linux-gnu-gcc", processor(target)));
    }
    run(command.args(what).current_dir(root))
}

/// Returns a target's architecture, as `uname -m` prints it.
pub(crate) fn processor(target: &str) -> &str {
    target.split_once('-').map_or(target, |(processor, _)| processor)
}

/// Builds a statically linked binary, which runs in an otherwise empty image.
///
/// # Errors
/// See [`build`].
pub(crate) fn build_static(root: &Path, package: &str) -> Result<PathBuf> {
    // With an explicit target, the flag does not apply to build scripts, which cannot be static.
    let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut command = cargo(&["build", "--profile", "fast", "--target-dir", "target/static", "--target", &target]);
    command.env("RUSTFLAGS", "-C target-feature=+crt-static").current_dir(root);
    let mut built = run(command.args(["-p", package]))?;
    built.remove(package).with_context(|| format!("cargo did not build {package}"))
}

fn run(command: &mut Command) -> Result<BTreeMap<String, PathBuf>> {
    command.args(["--locked", "--message-format", "json-render-diagnostics"]);
    let mut child = command.stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
    let output = child.stdout.take().context("cargo has no output")?;
    let mut built = BTreeMap::new();
    for line in BufReader::new(output).lines() {
        let Ok(message) = serde_json::from_str::<Message>(&line?) else { continue };
        if let (Some(target), Some(executable)) = (message.target, message.executable) {
            built.insert(target.name, executable);
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "cargo build failed ({status})");
    Ok(built)
}
