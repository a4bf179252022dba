//! `cargo xtask tidy`: checks the repository rules that the compiler cannot. Reads only the sources and
//! `cargo metadata`.
//!
//! [`layers`] checks dependencies between crates, [`sources`] the source files, and [`paths`] the object fields that
//! the code reads. Each [`Rule`] has a check, a reason and a suggested fix.

mod cycles;
mod layers;
mod paths;
mod sources;

use crate::workspace::Workspace;
use anyhow::{Result, bail};
use sources::Source;

/// The crates that contain only pure logic.
const PURE: &[&str] = &[
    "api",
    "api-types",
    "store",
    "auth",
    "membership",
    "scheduler",
    "controllers",
    "container-types",
    "kubelet",
    "network-policy",
    "promql",
    "routing",
    "state-metrics",
];

/// One rule.
struct Rule {
    /// Short name.
    name: &'static str,
    /// Why the rule exists.
    reason: &'static str,
    /// How to fix a violation.
    remedy: &'static str,
    /// Whether a violation is an error instead of a warning.
    refuse: bool,
    /// Returns the violations.
    find: fn(&Workspace, &[Source]) -> Vec<String>,
}

/// Checks all rules and prints the violations.
///
/// # Errors
/// Fails if a rule that is an error is violated.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let sources = sources::read(&workspace.root)?;
    let mut refused = 0;
    for rule in layers::RULES.iter().chain(sources::RULES).chain(paths::RULES).chain(cycles::RULES) {
        let found = (rule.find)(workspace, &sources);
        if found.is_empty() {
            continue;
        }
        let weight = if rule.refuse { "error" } else { "warning" };
        eprintln!("tidy: {} ({weight}): {}. {}.", rule.name, rule.reason, rule.remedy);
        found.iter().for_each(|place| eprintln!("  {place}"));
        refused += if rule.refuse { found.len() } else { 0 };
    }
    match refused {
        0 => Ok(()),
        count => bail!("{count} rule violations"),
    }
}
