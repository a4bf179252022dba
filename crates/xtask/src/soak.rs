//! `cargo xtask soak`: injects faults into five nodes under load for hours, then checks the results.
//!
//! This builds and runs `examples/soak` of `tests/bench` with the binary under test. Its checks are listed in
//! `docs/internals/testing.md`.

use std::process::Command;

use anyhow::{Context, Result};
use testkit::build::build;
use testkit::host::packages::{self, PACKAGES};
use testkit::system;

use crate::workspace::{Features, Workspace};

/// Options of `cargo xtask soak`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Hours of fault injection, at about one fault per minute. May be fractional
    #[arg(long, default_value_t = 1.0)]
    hours: f64,
    /// Random seed. The same seed produces the same faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of leader kills before the faults, to measure failover
    #[arg(long, default_value_t = 32)]
    kills: u32,
    /// Number of power losses before the faults, to measure endpoint withdrawal
    #[arg(long, default_value_t = 20)]
    machines: u32,
    /// Put the nodes at sites, as `mesh dev up --sites` does, and also reset NATs and kill relays. The cluster needs two
    /// relays to survive that, for example public:3,home:2,strict:1
    #[arg(long, value_name = "KIND:NODES")]
    sites: Option<String>,
    /// Inject only these faults, once each and in this order, and skip the measurements. An unknown name lists them all
    #[arg(long, value_name = "NAME,...", conflicts_with_all = ["hours", "kills", "machines"])]
    faults: Option<String>,
}

/// Builds and runs the soak test.
///
/// # Errors
/// Fails if the build or a check fails.
pub(crate) fn run(options: &Options) -> Result<()> {
    packages::install(PACKAGES)?;
    let workspace = Workspace::load(Features::Default)?;
    let built = build(&workspace.root, "fast", &["-p", "mesh", "-p", "bench", "--bin", "mesh", "--example", "soak"])?;
    let program = |name: &str| built.get(name).with_context(|| format!("cargo did not build {name}"));
    let mut command = Command::new(program("soak")?);
    command.args(["--hours", &options.hours.to_string(), "--seed", &options.seed.to_string()]);
    command.args(["--kills", &options.kills.to_string()]);
    command.args(["--machines", &options.machines.to_string()]).env("MESH_BIN", program("mesh")?);
    command.args(options.sites.iter().flat_map(|sites| ["--sites", sites]));
    command.args(options.faults.iter().flat_map(|faults| ["--faults", faults]));
    system::run(&mut command)
}
