//! `cargo xtask fuzz`: runs coverage-guided fuzzing on each target in `tests/fuzz`.
//!
//! It uses libFuzzer (<https://llvm.org/docs/LibFuzzer.html>) with all code instrumented, and needs no other Rust
//! toolchain. Inputs that add coverage are kept in `target/fuzz/corpus/TARGET`, and failing inputs in
//! `target/fuzz/broken`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use testkit::build::cargo;
use testkit::host::packages::{self, RequiredTool};
use testkit::system;

use crate::workspace::Workspace;

/// The packages needed to build libFuzzer.
const PACKAGES: &[RequiredTool] = &[RequiredTool { program: "g++", package: "g++", reason: "builds libFuzzer" }];

/// Enables the edge counters and comparison tracing that libFuzzer uses.
const FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares -Cdebug-assertions=on --cfg fuzzing";

/// Memory limit in MiB.
const MEMORY_MAX: u32 = 1024;

/// Timeout per input in seconds.
const INPUT_TIMEOUT: u32 = 20;

/// Maximum input size in bytes.
const INPUT_MAX: u32 = 1 << 16;

/// Options of `cargo xtask fuzz`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Targets to fuzz [default: all]
    targets: Vec<String>,
    /// Time to fuzz each target, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u32,
}

/// Builds and runs the fuzzer, and reports the targets that failed.
///
/// # Errors
/// Fails if the build fails, a target does not exist, or an input causes a failure.
pub(crate) fn run(options: &Options) -> Result<()> {
    packages::install(packages::PACKAGES)?;
    packages::install(PACKAGES)?;

    let workspace = Workspace::load()?;
    let work_dir = workspace.root.join("target/fuzz");
    let program = build(&workspace.root, &work_dir)?;

    let listed = Command::new(&program).env("FUZZ_LIST", "1").output().context("cannot list the fuzz targets")?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();

    let known: Vec<&str> = listed.lines().collect();
    let selected: Vec<&str> = options.targets.iter().map(String::as_str).collect();
    if let Some(unknown) = selected.iter().find(|name| !known.contains(name)) {
        bail!("unknown target {unknown:?}; the targets are: {}", known.join(", "));
    }

    let mut failed = Vec::new();
    for name in if selected.is_empty() { &known } else { &selected } {
        if !fuzz_target(&program, &work_dir, name, options.seconds)? {
            failed.push(*name);
        }
    }

    ensure!(
        failed.is_empty(),
        "failed targets: {}; the inputs are in {}",
        failed.join(", "),
        work_dir.join("broken").display()
    );
    Ok(())
}

/// Builds the fuzzer. An explicit target keeps the instrumentation out of build scripts.
fn build(root: &Path, work_dir: &Path) -> Result<PathBuf> {
    let package = root.join("tests/fuzz/fuzz");
    // Use the same dependency versions as the workspace.
    fs::copy(root.join("Cargo.lock"), package.join("Cargo.lock")).context("cannot copy Cargo.lock")?;

    let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut command = cargo(&["build", "--release", "--target", &target, "--target-dir"]);
    system::run(command.arg(work_dir).env("RUSTFLAGS", FLAGS).current_dir(&package))?;

    Ok(work_dir.join(target).join("release/guided"))
}

/// Fuzzes one target. Returns whether no input caused a failure.
fn fuzz_target(program: &Path, work_dir: &Path, name: &str, seconds: u32) -> Result<bool> {
    let dir = |kind: &str| work_dir.join(kind).join(name.replace(' ', "-"));
    let corpus = dir("corpus");
    let broken = dir("broken");
    fs::create_dir_all(&corpus)?;
    fs::create_dir_all(&broken)?;

    println!("== {name}, {seconds} s");
    let mut command = Command::new(program);
    command.env("FUZZ_TARGET", name).env("FUZZ_CORPUS", &corpus).arg(&corpus);
    command.arg(format!("-artifact_prefix={}/", broken.display())).arg(format!("-max_total_time={seconds}"));
    command.arg(format!("-rss_limit_mb={MEMORY_MAX}")).arg(format!("-timeout={INPUT_TIMEOUT}"));
    command.args([format!("-max_len={INPUT_MAX}"), "-print_final_stats=1".to_owned(), "-verbosity=0".to_owned()]);

    Ok(command.status().context("cannot run the fuzzer")?.success())
}
