//! `cargo xtask tidy`: checks the repository rules that the compiler cannot. Reads only the sources and
//! `cargo metadata`.
//!
//! [`layers`] checks dependencies between crates, [`sources`] the source files, and [`paths`] the object fields that
//! the code reads. Each [`Rule`] has a check, a reason and a suggested fix.

mod citations;
mod cycles;
mod layers;
mod manual;
mod paths;
mod sources;
mod unused;

use anyhow::{Result, bail};
use sources::Source;

use crate::workspace::Workspace;

/// The crates that contain only pure logic.
const PURE: &[&str] = &[
    "go-compat",
    "api-json",
    "api-views",
    "api",
    "api-openapi",
    "store",
    "auth",
    "membership-core",
    "scheduler",
    "controllers",
    "container-types",
    "kubelet-core",
    "network-policy",
    "monitoring-promql",
    "ingress-core",
    "monitoring-state-metrics",
    "volume-core",
    "import-core",
    "api-yaml",
    "cluster-settings",
    "membership-types",
    "volume-types",
    "health-types",
    "admin-protocol",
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
    is_error: bool,
    /// Returns the violations.
    find: fn(&Workspace, &[Source]) -> Vec<String>,
}

/// Checks all rules and prints the violations.
///
/// # Errors
/// Fails if a rule that is an error is violated.
pub(crate) fn run(workspace: &Workspace) -> Result<()> {
    let sources = sources::read(&workspace.root)?;
    let mut errors = 0;

    let groups =
        [layers::RULES, unused::RULES, sources::RULES, paths::RULES, cycles::RULES, citations::RULES, manual::RULES];
    for rule in groups.into_iter().flatten() {
        let found = (rule.find)(workspace, &sources);
        if found.is_empty() {
            continue;
        }
        let severity = if rule.is_error { "error" } else { "warning" };
        eprintln!("tidy: {} ({severity}): {}. {}.", rule.name, rule.reason, rule.remedy);
        found.iter().for_each(|violation| eprintln!("  {violation}"));
        errors += if rule.is_error { found.len() } else { 0 };
    }
    match errors {
        0 => Ok(()),
        count => bail!("{count} rule violations"),
    }
}
