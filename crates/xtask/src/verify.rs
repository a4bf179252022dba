//! `cargo xtask verify` and `fix`: the gate, and what can be repaired by a program. `verify` only reads; CI runs it.

use crate::{
    codegen, prerequisites,
    system::{find, run},
    test::cargo,
    tidy,
    workspace::{Features, Workspace},
};
use anyhow::{Result, bail};
use std::{path::PathBuf, time::Instant};

/// A check: what it is called and what it does.
struct Step {
    name: &'static str,
    run: fn() -> Result<()>,
}

/// Cheapest first.
const CHECKS: &[Step] = &[
    Step { name: "tidy", run: || tidy::run(&Workspace::load(Features::Default)?) },
    Step { name: "codegen", run: || codegen::run(&Workspace::load(Features::All)?, true) },
    Step { name: "format", run: || run(&mut cargo(&["fmt", "--all", "--check"])) },
    Step { name: "clippy", run: || run(cargo(CLIPPY).args(["--", "-D", "warnings"])) },
    Step { name: "docs", run: docs },
    Step { name: "licences and advisories", run: deny },
];

const FIXES: &[Step] = &[
    Step { name: "codegen", run: || codegen::run(&Workspace::load(Features::All)?, false) },
    Step { name: "clippy", run: || run(cargo(CLIPPY).args(["--fix", "--allow-dirty", "--allow-staged"])) },
    Step { name: "format", run: || run(&mut cargo(&["fmt", "--all"])) },
];

/// In the tests' profile, so that build scripts and macros are built once for both.
const CLIPPY: &[&str] = &["clippy", "--workspace", "--all-targets", "--locked", "--quiet", "--profile", "fast"];

/// Runs all checks, also after one failed, and sums up.
///
/// # Errors
/// When a check fails.
pub(crate) fn verify() -> Result<()> {
    all(CHECKS)
}

/// Writes what a program can repair.
///
/// # Errors
/// When a tool fails.
pub(crate) fn fix() -> Result<()> {
    all(FIXES)
}

fn all(steps: &[Step]) -> Result<()> {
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
    match failed.is_empty() {
        true => Ok(()),
        false => bail!("failed: {} (`cargo xtask fix` repairs format and codegen)", failed.join(", ")),
    }
}

fn docs() -> Result<()> {
    run(cargo(&["doc", "--workspace", "--no-deps", "--locked", "--quiet", "--profile", "fast"])
        .env("RUSTDOCFLAGS", "-D warnings"))
}

/// Licences, sources and advisories.
///
/// # Errors
/// Where `deny.toml` refuses something.
pub(crate) fn deny() -> Result<()> {
    if find("cargo-deny").is_none() {
        return prerequisites::skip("the licence check needs cargo-deny (`cargo install --locked cargo-deny`)");
    }
    // Never from the network: the advisories lie on GitHub, which not every builder reaches. A copy counts for 90 days.
    run(&mut cargo(&["deny", "--offline", "--workspace", "check", "bans", "licenses", "sources"]))?;
    if !has_advisories() {
        println!("advisories skipped: there is no copy of their database (`cargo deny fetch db`)");
        return Ok(());
    }
    run(&mut cargo(&["deny", "--offline", "--workspace", "check", "advisories"]))
}

/// Whether there is a copy of the advisory database from an earlier time.
fn has_advisories() -> bool {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let copies = home.and_then(|home| std::fs::read_dir(home.join("advisory-dbs")).ok());
    copies.into_iter().flatten().flatten().any(|entry| entry.path().is_dir())
}
