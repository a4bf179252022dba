//! Provides cargo-nextest. `cargo test` cannot replace it, because the tiers and weights are in its configuration.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::build::cargo;
use crate::system;

/// The version that is built if the machine has none. A newer one may need a newer compiler.
const VERSION: &str = "0.9.143";

/// The oldest version that is accepted. It understands every setting in `.config/nextest.toml`.
const OLDEST: [u32; 3] = [0, 9, 100];

/// Returns the path of a recent cargo-nextest, building one under `tools` if necessary.
///
/// # Errors
/// Fails if it cannot be built.
pub fn program(tools: &Path) -> Result<PathBuf> {
    let own = tools.join("bin/cargo-nextest");
    for program in system::find("cargo-nextest").into_iter().chain([own.clone()]) {
        if system::output(Command::new(&program).arg("--version")).is_ok_and(|version| is_recent(&version)) {
            return Ok(program);
        }
    }

    println!("Building cargo-nextest {VERSION} into {}. This takes a few minutes, once.", tools.display());

    // It only starts processes, so optimizing it would not repay the build time.
    let mut install = cargo(&["install", "cargo-nextest", "--locked", "--version", VERSION, "--debug"]);
    install.args(["--no-default-features", "--root"]).arg(tools).env("CARGO_PROFILE_DEV_DEBUG", "false");
    system::run(&mut install).context("cannot build cargo-nextest; https://nexte.st has prebuilt binaries")?;

    Ok(own)
}

fn is_recent(version_output: &str) -> bool {
    let version = version_output.split_whitespace().nth(1).unwrap_or_default();
    version.split('.').map_while(|number| number.parse::<u32>().ok()).ge(OLDEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        for (version, expected) in [(VERSION, true), ("0.9.72", false), ("0.10.0", true), ("unknown", false)] {
            assert_eq!(is_recent(&format!("cargo-nextest {version} (60fa45f63)")), expected, "{version}");
        }
    }
}
