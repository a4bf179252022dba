//! Lints `kubectl-mesh` for macOS and Windows. Nothing is linked, so Rust's standard library for each target is enough.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};
use testkit::build::{cargo, without_package_variables};
use testkit::system;

use crate::package::CLIENT;
use crate::prerequisites;
use crate::workspace::Workspace;

const TARGETS: &[&str] = &["aarch64-apple-darwin", "x86_64-pc-windows-msvc"];

/// Names the directory of another Rust installation that has the targets, for machines where rustup cannot add them.
const TOOLCHAIN_VARIABLE: &str = "MESH_CROSS_TOOLCHAIN";

/// Runs clippy for each target.
///
/// # Errors
/// Fails on any warning, or in CI if a target is not installed.
pub(super) fn lint() -> Result<()> {
    let toolchain = env::var_os(TOOLCHAIN_VARIABLE).map(std::path::absolute).transpose()?;
    let sysroot = match &toolchain {
        Some(toolchain) => toolchain.clone(),
        None => PathBuf::from(system::output(Command::new("rustc").args(["--print", "sysroot"]))?.trim_end()),
    };
    let ring = ring_library(&Workspace::load()?)?;

    for target in TARGETS {
        if !sysroot.join("lib/rustlib").join(target).is_dir() {
            let sysroot = sysroot.display();
            prerequisites::skip(&format!("the client check needs `rustup target add {target}` in {sysroot}"))?;
            continue;
        }

        let mut command = clippy(toolchain.as_deref());
        command.args(["--package", CLIENT, "--target", target, "--locked", "--quiet"]);
        // This override replaces ring's build script, which would need the target's C compiler and headers.
        command.arg("--config").arg(format!("target.{target}.{ring}.rustc-link-lib=[]"));
        system::run(command.args(["--", "-D", "warnings"]))?;
    }

    Ok(())
}

/// Returns `cargo clippy` of the given Rust installation, or of the one that runs xtask.
fn clippy(toolchain: Option<&Path>) -> Command {
    let Some(toolchain) = toolchain else { return cargo(&["clippy"]) };

    // `cargo clippy` would find the default installation's clippy on the PATH.
    let bin = toolchain.join("bin");
    let mut command = without_package_variables(Command::new(bin.join("cargo-clippy")));
    command.arg("clippy").env("CARGO", bin.join("cargo")).env("RUSTC", bin.join("rustc"));

    // Packages of Rust with these targets can lag behind the workspace's version.
    command.arg("--ignore-rust-version");
    command
}

/// Returns the name of ring's native library, which changes with every version.
fn ring_library(workspace: &Workspace) -> Result<String> {
    let manifest = fs::read_to_string(workspace.source_of("ring")?.join("Cargo.toml"))?;
    let name = manifest.lines().find_map(|line| line.strip_prefix("links = "));
    Ok(name.context("ring's manifest has no `links` key")?.trim_matches('"').to_owned())
}
