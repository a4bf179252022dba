//! `cargo xtask test`: installs the required tools and runs all tests, or those that match a filter.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::system::{self, RequiredTool};
use crate::workspace::{Features, Workspace};
use crate::{kubectl, prerequisites};

/// Tools that the demo and the tests need. Installed if missing.
pub(crate) const PACKAGES: &[RequiredTool] = &[
    RequiredTool { program: "cc", package: "gcc", reason: "builds ring and links" },
    RequiredTool { program: "protoc", package: "protobuf-compiler", reason: "builds containerd's client" },
    RequiredTool { program: "containerd", package: "containerd", reason: "runs containers" },
    RequiredTool { program: "runc", package: "runc", reason: "runs containers" },
    RequiredTool { program: "nft", package: "nftables", reason: "forwards Service traffic to pods" },
    RequiredTool { program: "ip", package: "iproute2", reason: "connects the nodes on one machine" },
    RequiredTool { program: "busybox", package: "busybox-static", reason: "is in the image that tests run" },
];

/// Tools that only the tests need.
const TEST_PACKAGES: &[RequiredTool] = &[
    RequiredTool { program: "dockerd", package: "docker.io", reason: "runs nodes as containers" },
    RequiredTool { program: "iptables", package: "iptables", reason: "sets up dockerd's container network" },
    RequiredTool { program: "docker-compose", package: "docker-compose", reason: "reads docker-compose.yml" },
    RequiredTool { program: "rpmbuild", package: "rpm", reason: "installs the RPM package" },
    RequiredTool { program: "debootstrap", package: "debootstrap", reason: "builds the base image without a registry" },
    RequiredTool { program: "python3", package: "python3", reason: "runs the Python client" },
    RequiredTool { program: "pip3", package: "python3-pip", reason: "fetches the Python client" },
    RequiredTool { program: "chromium", package: "chromium", reason: "opens the dashboard" },
    RequiredTool { program: "jq", package: "jq", reason: "reads what `mesh logs` prints, as the manual shows" },
    RequiredTool { program: "curl", package: "curl", reason: "calls an example from outside of its cluster" },
    RequiredTool { program: "restic", package: "restic", reason: "restores backups without Mesh" },
    RequiredTool { program: "pg_ctlcluster", package: "postgresql", reason: "is the database in the backup tests" },
    RequiredTool { program: "sqlite3", package: "sqlite3", reason: "is the other database in the backup tests" },
    RequiredTool { program: "pebble", package: "pebble", reason: "is the ACME server for the tests" },
    RequiredTool {
        program: "docker-registry",
        package: "docker-registry",
        reason: "serves the images that tests pull",
    },
];

/// The Python client version for the tests. Version 36 returns logs as the text of a Python literal
/// (kubernetes-client/python#2596).
const PYTHON_CLIENT: &str = "kubernetes==35.0.0";

/// Runs the tests with the `fast` profile.
///
/// # Errors
/// Fails if a required tool cannot be installed or a test fails.
pub(crate) fn run(filters: &[String]) -> Result<()> {
    system::install(PACKAGES)?;
    system::install(TEST_PACKAGES)?;
    let workspace = Workspace::load(Features::Default)?;
    let tools = kubectl::dir(&workspace.root.join("target/tools"))?;
    python_client(&workspace.root.join("target/tools/python"))?;
    let skipped = prerequisites::check(&workspace.root)?;
    // Tests with real nodes share one build of the binary. Build it together with the tests. Built alone it would have
    // different features, and all dependencies would be compiled twice.
    let all = ["build", "--locked", "--profile", "fast", "--workspace", "--bins", "--tests"];
    system::run(cargo(&all).current_dir(&workspace.root))?;
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace.root.join("target"), PathBuf::from);
    let mut command = match system::find("cargo-nextest") {
        Some(_) => {
            // Select exactly what was just built, without examples.
            let what = ["nextest", "run", "--workspace", "--bins", "--tests", "--locked", "--cargo-profile", "fast"];
            let mut command = cargo(&what);
            command.args(["--test-threads", &threads().to_string()]);
            if let Some(filter) = prerequisites::nextest_filter(&skipped) {
                command.args(["--filterset", &filter]);
            }
            command
        }
        None => {
            println!("cargo-nextest is not installed, using cargo test (slower: test binaries run one at a time)");
            // The test harness accepts several filters, but cargo accepts only one.
            cargo(&["test", "--workspace", "--locked", "--profile", "fast", "--no-fail-fast", "--"])
        }
    };
    command.args(filters).current_dir(&workspace.root).env("MESH_BIN", target.join("fast/mesh"));
    if let Some(tools) = tools {
        let old = env::var_os("PATH").unwrap_or_default();
        command.env("PATH", env::join_paths(std::iter::once(tools).chain(env::split_paths(&old)))?);
    }
    system::run(&mut command)
}

/// Returns the number of concurrent tests: 1.5 per core, because tests with real nodes mostly wait.
fn threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    cores + cores.div_ceil(2)
}

/// Installs the Python client into its own directory if it is missing, without changing the machine's Python.
fn python_client(dir: &Path) -> Result<()> {
    if dir.join("kubernetes").is_dir() {
        return Ok(());
    }
    println!("missing: {PYTHON_CLIENT} (used by the client tests), downloading it into {}", dir.display());
    // Install into a temporary directory and rename it, so that the result is atomic.
    let partial = dir.with_extension("begun");
    let mut command = Command::new("python3");
    command.args(["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check", "--target"]);
    command.arg(&partial).arg(PYTHON_CLIENT);
    system::run(&mut command)
        .with_context(|| format!("cannot download {PYTHON_CLIENT} from the Python package index"))?;
    std::fs::rename(&partial, dir).with_context(|| format!("cannot move {} to {}", partial.display(), dir.display()))
}

/// Builds a command for the cargo that runs this binary.
pub(crate) fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Remove the variables that `cargo run` sets for this binary. Otherwise ring and its dependents are rebuilt
    // whenever the caller changes.
    let own = env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    });
    own.for_each(|name| _ = command.env_remove(name));
    command.args(arguments);
    command
}
