//! `cargo xtask verify`, the read-only checks that CI runs, and `cargo xtask fix`, which applies automatic fixes.

mod client;
mod scripts;

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use testkit::build::cargo;
use testkit::system::{find, run};

use crate::workspace::Workspace;
use crate::{codegen, prerequisites, tidy};

/// A named check or fix.
#[derive(Clone, Copy)]
struct Step {
    name: &'static str,
    run: fn() -> Result<()>,
}

/// The checks, cheapest first.
const CHECKS: &[Step] = &[
    Step { name: "tidy", run: || tidy::run(&Workspace::load()?) },
    Step { name: "codegen", run: || codegen::check(&Workspace::load()?) },
    Step { name: "format", run: || run(&mut cargo(&["fmt", "--all", "--check"])) },
    Step { name: "shell", run: scripts::shellcheck },
    Step { name: "python", run: scripts::ruff },
    Step { name: "yaml", run: yamllint },
    Step { name: "workflows", run: actionlint },
    Step { name: "javascript", run: javascript },
    Step { name: "clippy", run: || run(cargo(CLIPPY).args(["--", "-D", "warnings"])) },
    Step { name: "licences and advisories", run: deny },
];

/// Checks that take minutes and cannot find a fault that users on Linux would see.
const SLOW_CHECKS: &[Step] =
    &[Step { name: "docs", run: docs }, Step { name: "client for macOS and Windows", run: client::lint }];

const FIXES: &[Step] = &[
    Step { name: "clippy", run: || run(cargo(CLIPPY).args(["--fix", "--allow-dirty", "--allow-staged"])) },
    Step { name: "format", run: || run(&mut cargo(&["fmt", "--all"])) },
];

/// Uses the default profile. Its build directory is not the tests', so both can run at the same time.
const CLIPPY: &[&str] = &["clippy", "--workspace", "--all-targets", "--locked", "--quiet"];

/// How `cargo clippy` passes `-D warnings` to its driver.
const CLIPPY_ARGS: &str = "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__";

/// The dashboard's modules. Those that contain [`CHECKED`] are linted and type-checked.
const DASHBOARD: &str = "crates/dashboard/ui";
const CHECKED: &str = "// @ts-check";

/// Runs the checks, even after a failure, and prints a summary.
///
/// # Errors
/// Fails if any check fails.
pub(crate) fn verify(include_slow: bool) -> Result<()> {
    if include_slow {
        return run_steps(&[CHECKS, SLOW_CHECKS].concat());
    }

    println!("left out: rustdoc's checks and the client for macOS and Windows; `cargo xtask verify --all` runs them");
    run_steps(CHECKS)
}

/// Applies the automatic fixes.
///
/// # Errors
/// Fails if a tool fails.
pub(crate) fn fix() -> Result<()> {
    run_steps(FIXES)
}

fn run_steps(steps: &[Step]) -> Result<()> {
    let mut failed = Vec::new();
    for step in steps {
        println!("{} ...", step.name);
        let start = Instant::now();
        let outcome = (step.run)();
        let seconds = start.elapsed().as_secs_f32();

        match outcome {
            Ok(()) => println!("{} ok, {seconds:.1} s", step.name),
            Err(error) => {
                eprintln!("{} FAILED, {seconds:.1} s: {error:#}", step.name);
                failed.push(step.name);
            }
        }
    }

    ensure!(failed.is_empty(), "failed: {} (`cargo xtask fix` fixes the format)", failed.join(", "));
    Ok(())
}

fn yamllint() -> Result<()> {
    if find("yamllint").is_none() {
        return prerequisites::skip("the YAML check needs yamllint");
    }

    let examples = crate::workspace::root()?.join("examples");
    run(Command::new("yamllint").args(["--strict", "ansible", "cloud-init"]).current_dir(examples))
}

fn actionlint() -> Result<()> {
    if find("actionlint").is_none() {
        return prerequisites::skip("the workflow check needs actionlint");
    }

    // Name the files, because actionlint finds them only in a Git checkout.
    let mut command = Command::new("actionlint");
    for entry in std::fs::read_dir(crate::workspace::root()?.join(".github/workflows"))? {
        command.arg(entry?.path());
    }
    run(&mut command)
}

fn javascript() -> Result<()> {
    if find("biome").is_none() || find("tsc").is_none() {
        return prerequisites::skip("the JavaScript check needs biome and tsc");
    }

    let mut modules = Vec::new();
    for entry in std::fs::read_dir(Workspace::load()?.root.join(DASHBOARD))? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "js") && std::fs::read_to_string(&path)?.contains(CHECKED) {
            modules.push(path);
        }
    }

    run(Command::new("biome").args(["lint", "--error-on-warnings"]).args(&modules))?;
    run(Command::new("tsc").args(["--allowJs", "--noEmit", "--target", "es2024", "--module", "es2022"]).args(&modules))
}

/// Checks the documentation, reusing the crates that clippy compiled. That takes the same compiler wrapper and the same
/// features. Selecting an example enables the features of dev-dependencies.
fn docs() -> Result<()> {
    let driver = std::env::var_os("CARGO").map(|cargo| PathBuf::from(cargo).with_file_name("clippy-driver"));

    // Separately, because a library and a binary can have the same name.
    for targets in ["--lib", "--bins"] {
        let mut doc = cargo(&["doc", "--workspace", targets, "--example", "swarm", "--no-deps", "--locked", "--quiet"]);
        if let Some(driver) = driver.as_ref().filter(|driver| driver.exists()) {
            doc.env("RUSTC_WORKSPACE_WRAPPER", driver).env("CLIPPY_ARGS", CLIPPY_ARGS);
        }
        run(doc.env("RUSTDOCFLAGS", "-D warnings"))?;
    }
    Ok(())
}

/// Checks licences, sources and advisories.
///
/// # Errors
/// Fails if `deny.toml` rejects something.
pub(crate) fn deny() -> Result<()> {
    if find("cargo-deny").is_none() {
        return prerequisites::skip("the licence check needs cargo-deny (`cargo install --locked cargo-deny`)");
    }

    // Run offline, because the advisory database is on GitHub, which not every builder can reach. A cached copy is
    // valid for 90 days.
    run(&mut cargo(&["deny", "--offline", "--workspace", "check", "bans", "licenses", "sources"]))?;

    if !has_advisories() {
        println!("advisories skipped: the advisory database is not cached (`cargo deny fetch db`)");
        return Ok(());
    }

    run(&mut cargo(&["deny", "--offline", "--workspace", "check", "advisories"]))
}

/// Returns whether the advisory database is cached.
fn has_advisories() -> bool {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));

    let copies = home.and_then(|home| std::fs::read_dir(home.join("advisory-dbs")).ok());
    copies.into_iter().flatten().flatten().any(|entry| entry.path().is_dir())
}
