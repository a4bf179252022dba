//! Builds, checks and tests the workspace: `cargo xtask <command>`.
//!
//! Each command has its own module, and reports any missing tool with instructions to install it.

mod bench;
mod codegen;
mod compare;
mod demo;
mod fuzz;
mod package;
mod prerequisites;
mod previous_release;
mod release;
mod soak;
mod test;
mod tidy;
mod verify;
mod vm;
mod workspace;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use workspace::Workspace;

#[derive(Debug, Parser)]
#[command(name = "cargo xtask", about = "Builds, checks and tests the workspace")]
enum Xtask {
    /// Run all CI checks without modifying files: tidy, codegen, format, clippy and licences
    Verify {
        /// Also check the API documentation with rustdoc, and lint `kubectl-mesh` for macOS and Windows
        #[arg(long)]
        all: bool,
    },
    /// Apply the automatic fixes for `verify`: format and clippy's safe fixes
    Fix,
    /// Install the required system packages and run the tests, except the slow ones
    Test(test::Options),
    /// Upgrade a running cluster from the previous release and roll it back. Needs root. Builds that release from git
    /// once, unless MESH_PREVIOUS_BIN names its binary
    UpgradeTest,
    /// Start three local nodes, run a Deployment behind a Service, kill the leader and show that the cluster survives.
    /// Leaves the nodes running
    Demo {
        /// Stop the previous demo and remove all its data
        #[arg(long)]
        down: bool,
    },
    /// Build Debian and RPM packages and a tarball of `mesh`, with a software bill of materials, `kubectl-mesh` for Linux
    /// and checksums
    Package(package::Options),
    /// Run the release checks, and write the packages, clients, installer, checksums and notes to target/dist
    Release(release::Options),
    /// Benchmark requests, scheduling, memory, startup, pods, failover and network traffic against reference values
    #[command(disable_help_flag = true)]
    Bench {
        /// Options of the benchmarks. See `cargo xtask bench --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Inject faults into five local nodes for hours while clients write, read and watch, then check what the clients
    /// observed
    #[command(disable_help_flag = true)]
    Soak {
        /// Options of the soak test. See `cargo xtask soak --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Install the Debian package in an emulated Debian 13 machine and test it with systemd, cgroup v2, AppArmor, reboots
    /// and the host's network managers
    VmTest(vm::Options),
    /// Fuzz the parsers of untrusted input and report failures
    Fuzz(fuzz::Options),
    /// Give Mesh and an upstream program the same input, and print every difference
    #[command(disable_help_flag = true)]
    Compare {
        /// Options of the comparison. See `cargo xtask compare --help`, also with `--kubelet` or `--ingress`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Check the repository's rules: layering, file headers and no sleeps in tests (takes under two seconds)
    Tidy,
    /// Check the licences, sources and advisories of dependencies with cargo-deny. Also part of `verify`
    Deny,
    /// List the kinds, fields and feature gates in which a Kubernetes checkout differs from the implemented release
    UpstreamDiff {
        /// A checkout of kubernetes/kubernetes
        checkout: PathBuf,
    },
    /// Generate the API schema tables
    Codegen {
        /// A checkout of kubernetes/kubernetes at the implemented release
        #[arg(required_unless_present = "check")]
        checkout: Option<PathBuf>,
        /// Only check the committed tables' types and fields, which needs no checkout
        #[arg(long, conflicts_with = "checkout")]
        check: bool,
    },
}

fn main() -> ExitCode {
    match run(Xtask::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Xtask) -> Result<()> {
    match command {
        Xtask::Verify { all } => verify::verify(all),
        Xtask::Fix => verify::fix(),
        Xtask::Test(options) => test::run(&options),
        Xtask::UpgradeTest => test::upgrade(),
        Xtask::Demo { down } => demo::run(down),
        Xtask::Package(options) => package::run(options),
        Xtask::Release(options) => release::run(&options),
        Xtask::Bench { arguments } => bench::run(&arguments),
        Xtask::Soak { arguments } => soak::run(&arguments),
        Xtask::VmTest(options) => vm::run(&options),
        Xtask::Fuzz(options) => fuzz::run(&options),
        Xtask::Compare { arguments } => compare::run(&arguments),
        Xtask::Deny => verify::deny(),
        Xtask::Tidy => tidy::run(&Workspace::load()?),
        Xtask::UpstreamDiff { checkout } => codegen::diff::run(&workspace::root()?, &checkout),
        Xtask::Codegen { checkout: Some(checkout), .. } => codegen::run(&Workspace::load()?, &checkout),
        Xtask::Codegen { checkout: None, .. } => codegen::check(&Workspace::load()?),
    }
}
