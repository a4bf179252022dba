//! `cargo xtask soak`: injects faults into five nodes under load for hours, then checks the results.
//!
//! This builds `mesh` and `examples/soak` of `tests/bench`, which defines the options and does the work. Its checks are
//! listed in `docs/internals/testing.md`.

#[allow(dead_code, reason = "only the program that is built reads the values")]
#[path = "../../../tests/bench/examples/soak/options.rs"]
mod options;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Parser;
use testkit::build::build;
use testkit::host::packages::{self, PACKAGES};

use crate::workspace;

/// Selecting the whole workspace gives the dependencies the features that they have in `cargo xtask test`.
const TARGETS: &[&str] = &["--workspace", "--bin", "mesh", "--example", "soak"];

/// Builds the soak test and replaces this process with it, so that its exit code is kept.
///
/// # Errors
/// Fails if the build fails or the test cannot be started.
pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    // This exits after `--help` or a mistake, neither of which should wait for the build.
    options::Options::parse_from([&["soak".into()], arguments].concat());
    packages::install(PACKAGES)?;

    let built = build(&workspace::root()?, "fast", TARGETS)?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));

    Err(Command::new(program("soak")?).args(arguments).env("MESH_BIN", program("mesh")?).exec().into())
}
