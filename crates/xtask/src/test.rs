//! `cargo xtask test` and `cargo xtask upgrade-test`: provide the tools that the tests need, and run them.
//!
//! `.config/nextest.toml` defines which tests are slow, and which may run at the same time.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use testkit::host::packages::{self, NGINX, PACKAGES, RequiredTool};
use testkit::host::{kubectl, nextest, python_client, traefik};
use testkit::{build, system};

use crate::{prerequisites, previous_release, workspace};

/// What to build. Any smaller selection has other features, so its dependencies would be compiled a second time.
pub(crate) const TARGETS: [&str; 3] = ["--workspace", "--bins", "--tests"];

/// The programs that the default tests need.
const TEST_PACKAGES: &[RequiredTool] = &[
    NGINX,
    RequiredTool { program: "bindfs", package: "bindfs", reason: "stands in for NFS" },
    RequiredTool { program: "curl", package: "curl", reason: "calls a cluster from outside" },
    RequiredTool { program: "docker-registry", package: "docker-registry", reason: "serves images to pull" },
    RequiredTool { program: "pebble", package: "pebble", reason: "is the ACME server for the tests" },
    RequiredTool { program: "openssl", package: "openssl", reason: "signs pod certificates" },
    RequiredTool { program: "jq", package: "jq", reason: "is used by the manual's commands" },
    RequiredTool { program: "ping", package: "iputils-ping", reason: "checks a load balancer's address" },
    RequiredTool { program: "python3", package: "python3", reason: "runs test clients and servers" },
    RequiredTool { program: "restic", package: "restic", reason: "restores backups without Mesh" },
    RequiredTool { program: "strace", package: "strace", reason: "interrupts commands at each step" },
    RequiredTool { program: "xz", package: "xz-utils", reason: "unpacks the data of earlier releases" },
];

/// The programs that only the slow tests need.
const SLOW_PACKAGES: &[RequiredTool] = &[
    RequiredTool { program: "dockerd", package: "docker.io", reason: "runs nodes as containers" },
    RequiredTool { program: "iptables", package: "iptables", reason: "sets up dockerd's container network" },
    RequiredTool { program: "docker-compose", package: "docker-compose", reason: "reads docker-compose.yml" },
    RequiredTool { program: "podman", package: "podman", reason: "is a source of `mesh image load`" },
    RequiredTool { program: "rpmbuild", package: "rpm", reason: "installs the RPM package" },
    RequiredTool { program: "debootstrap", package: "debootstrap", reason: "builds the base image without a registry" },
    RequiredTool { program: "pip3", package: "python3-pip", reason: "fetches the Python client" },
    RequiredTool { program: "chromium", package: "chromium", reason: "opens the dashboard" },
    RequiredTool { program: "pg_ctlcluster", package: "postgresql", reason: "is the database in the backup tests" },
    RequiredTool { program: "sqlite3", package: "sqlite3", reason: "is the other database in the backup tests" },
    RequiredTool { program: "patroni", package: "patroni", reason: "replicates PostgreSQL in examples/patroni" },
    RequiredTool { program: "dbus-daemon", package: "dbus", reason: "announces a simulated shutdown" },
];

/// The prefix of the tests that need the previous release.
const UPGRADE_TESTS: &str = "upgrade::previous_release::";

/// Flags of `cargo xtask test`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only the tests whose name contains one of these strings
    filters: Vec<String>,
    /// Include the slow tests, such as those of packages, Compose, S3 and upgrades
    #[arg(long)]
    all: bool,
    /// Run the cluster tests with this `mesh` binary
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tier {
    Default,
    All,
}

/// Runs the selected tests, and reports how many were left out.
///
/// # Errors
/// Fails if a required tool cannot be installed, a test fails or none is selected.
pub(crate) fn run(options: &Options) -> Result<()> {
    let root = workspace::root()?;

    if options.all {
        packages::install(&[PACKAGES, TEST_PACKAGES, SLOW_PACKAGES].concat())?;
        python_client::install(&root.join("target/tools"))?;
        Suite::build(&root, options.binary.as_deref())?.run(Tier::All, &options.filters)?;
        if options.filters.is_empty() { doc_tests(&root) } else { Ok(()) }
    } else {
        packages::install(&[PACKAGES, TEST_PACKAGES].concat())?;
        Suite::build(&root, options.binary.as_deref())?.run(Tier::Default, &options.filters)
    }
}

/// Runs the examples in doc comments, which nextest cannot. Some check that wrong code does not compile.
fn doc_tests(root: &Path) -> Result<()> {
    let mut command = build::cargo(&["test", "--doc", "--workspace", "--locked", "--quiet", "--profile", "fast"]);
    system::run(command.current_dir(root))
}

/// Upgrades a cluster from the previous release, and rolls it back.
///
/// # Errors
/// Fails if that release cannot be built or the test fails.
pub(crate) fn upgrade() -> Result<()> {
    ensure!(system::is_root(), "upgrade-test needs root: {}", prerequisites::ROOT_ADVICE);
    packages::install(PACKAGES)?;

    Suite::build(&workspace::root()?, None)?.run(Tier::All, &[UPGRADE_TESTS.to_owned()])
}

/// The compiled tests and their tools.
struct Suite {
    root: PathBuf,
    nextest: PathBuf,
    /// The `PATH` for the tests.
    path: OsString,
    mesh: PathBuf,
}

impl Suite {
    fn build(root: &Path, binary: Option<&Path>) -> Result<Self> {
        let tools = root.join("target/tools");
        let provided = [kubectl::dir(&tools)?, traefik::dir(&tools)?];
        let path = env::join_paths(provided.into_iter().flatten().chain(system::search_path()))?;
        let nextest = nextest::program(&tools)?;

        let mut programs = build::build(root, "fast", &TARGETS)?;
        let built = programs.remove("mesh").context("cargo did not build mesh")?;
        let mesh = match binary {
            Some(binary) => stage(binary, programs, &root.join("target/test-programs"))?,
            None => built,
        };

        Ok(Self { root: root.to_owned(), nextest, path, mesh })
    }

    fn run(&self, tier: Tier, filters: &[String]) -> Result<()> {
        let selection = self.list(tier, filters, "all()")?;
        let with_slow = ["cargo xtask test --all", &filters.join(" ")].join(" ");
        let with_slow = with_slow.trim_end();
        if selection.names.is_empty() {
            ensure!(selection.slow == 0, "only slow tests match: run `{with_slow}`");
            bail!("no test's name contains {}", filters.join(" or "));
        }

        let mut filterset = "all()".to_owned();
        let mut omissions = Vec::new();
        for missing in prerequisites::missing() {
            let count = self.list(tier, filters, missing.tests)?.names.len();
            if count > 0 {
                let reason = format!("{} for lack of {}: {}", count_of_tests(count), missing.name, missing.advice);
                prerequisites::skip(&reason)?;
                omissions.push(reason);
                filterset += &format!(" & not ({})", missing.tests);
            }
        }
        if selection.slow > 0 {
            omissions.push(format!("{} in the slow tier: run `{with_slow}`", count_of_tests(selection.slow)));
        }

        let mut command = self.nextest("run", tier, filters, &filterset);
        command.args(["--test-threads", &slots().to_string()]);
        if tier == Tier::Default {
            command.env("SIM_QUICK", "1");
        }

        let upgrades = system::is_root() && selection.names.iter().any(|name| name.starts_with(UPGRADE_TESTS));
        if upgrades && env::var_os("MESH_PREVIOUS_BIN").is_none() {
            command.env("MESH_PREVIOUS_BIN", previous_release::binary(&self.root)?);
        }

        let status = command.status().context("cannot run cargo-nextest")?;
        for omission in omissions {
            println!("left out: {omission}");
        }

        ensure!(status.success(), "the tests failed");
        Ok(())
    }

    fn list(&self, tier: Tier, filters: &[String], filterset: &str) -> Result<Selection> {
        let mut command = self.nextest("list", tier, filters, filterset);
        let listing = system::output(command.args(["--message-format", "json"]))?;

        Ok(Selection::of(&serde_json::from_str(&listing).context("cannot parse nextest's list of tests")?))
    }

    fn nextest(&self, subcommand: &str, tier: Tier, filters: &[String], filterset: &str) -> Command {
        let mut command = build::without_package_variables(Command::new(&self.nextest));
        command.args(["nextest", subcommand, "--locked", "--cargo-profile", "fast"]).args(TARGETS);
        command.args(["--filterset", filterset]).args(filters);
        if tier == Tier::All {
            command.arg("--ignore-default-filter");
        }

        command.current_dir(&self.root).env("PATH", &self.path).env("MESH_BIN", &self.mesh);
        command
    }
}

/// Copies `binary` to `dir` and links the helper programs there, because the tests look for them next to `mesh`.
fn stage(binary: &Path, helpers: impl IntoIterator<Item = (String, PathBuf)>, dir: &Path) -> Result<PathBuf> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fs::create_dir_all(dir)?;

    for (name, path) in helpers {
        symlink(path, dir.join(name))?;
    }

    let mesh = dir.join("mesh");
    fs::copy(binary, &mesh).with_context(|| format!("cannot read {}", binary.display()))?;
    Ok(mesh)
}

/// The tests that match the filters.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selection {
    names: Vec<String>,
    /// The number of further tests that only `--all` would run.
    slow: usize,
}

impl Selection {
    fn of(listing: &Value) -> Self {
        let suites = listing["rust-suites"].as_object().into_iter().flat_map(|suites| suites.values());
        let tests = suites.filter_map(|suite| suite["testcases"].as_object()).flatten();

        let mut selection = Self::default();
        for (name, test) in tests {
            let outcome = &test["filter-match"];
            if outcome["status"] == "matches" {
                selection.names.push(name.clone());
            } else if outcome["reason"] == "default-filter" {
                selection.slow += 1;
            }
        }

        selection
    }
}

fn count_of_tests(count: usize) -> String {
    if count == 1 { "1 test".to_owned() } else { format!("{count} tests") }
}

/// Returns the capacity that the weights in `.config/nextest.toml` are charged against. Each core gets a cluster, a
/// test that mostly waits, and half a slot for the CPU-bound tests.
fn slots() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    2 * cores + cores / 2
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tests_outside_the_default_tier_count_as_slow() {
        let listing = json!({ "rust-suites": { "cluster::nodes": { "testcases": {
            "quick": { "filter-match": { "status": "matches" } },
            "slow": { "filter-match": { "status": "mismatch", "reason": "default-filter" } },
            "other": { "filter-match": { "status": "mismatch", "reason": "string" } },
        } } } });

        assert_eq!(Selection::of(&listing), Selection { names: vec!["quick".to_owned()], slow: 1 });
    }

    #[test]
    fn given_binary_replaces_an_earlier_one_next_to_the_helpers() {
        let dir = tempfile::tempdir().unwrap();
        let binary = dir.path().join("released");

        for content in ["first", "second"] {
            fs::write(&binary, content).unwrap();
            let mesh = stage(&binary, [("hello".to_owned(), "/bin/sh".into())], &dir.path().join("staged")).unwrap();

            assert_eq!(fs::read_to_string(&mesh).unwrap(), content);
            assert!(mesh.with_file_name("hello").is_file());
        }
    }
}
