//! `cargo xtask bench`: measures throughput, latency and resource usage.
//!
//! This builds `tests/bench`, which defines the options, builds what the selected benchmarks need, and runs them.

#[allow(dead_code, reason = "only the program that is built reads the values")]
#[path = "../../../tests/bench/src/options.rs"]
mod options;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};
use clap::Parser;
use testkit::build::build;
use testkit::host::packages::{self, PACKAGES};

use crate::workspace;

/// Selecting the whole workspace and an example gives the dependencies the features that they have in
/// `cargo xtask test`, so the two commands share one build.
const TARGETS: &[&str] = &["--workspace", "--bin", "benchmarks", "--example", "demo"];

/// Builds the benchmarks and replaces this process with them, so that their exit code is kept.
///
/// # Errors
/// Fails if the build fails or the benchmarks cannot be started.
pub(crate) fn run(arguments: &[OsString]) -> Result<()> {
    // This exits after `--help` or a mistake, neither of which should wait for the build.
    options::Options::parse_from([&["bench".into()], arguments].concat());
    packages::install(PACKAGES)?;

    let built = build(&workspace::root()?, "fast", TARGETS)?;
    let benchmarks = built.get("benchmarks").context("cargo did not build the benchmarks")?;

    Err(Command::new(benchmarks).args(arguments).exec().into())
}
