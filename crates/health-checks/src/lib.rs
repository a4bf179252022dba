//! Evaluates a node's health, and suggests fixes.
//!
//! The node collects its [`Diagnostics`]. Tables of functions then turn them into one [`Finding`] per check, on the
//! machine that runs the command.

mod api;
mod api_address;
pub mod backups;
mod consensus;
pub mod diagnostics;
pub mod exposure;
pub mod firewall;
pub mod host;
pub mod packages;
mod pods;
pub mod problems;
mod reachability;
pub mod resources;
mod routes;
pub mod sync;

use diagnostics::Diagnostics;
use serde::Serialize;

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Healthy.
    Ok,
    /// Working, but degraded or at risk.
    Warn,
    /// Not working.
    Fail,
}

/// The result of evaluating a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CheckResult {
    /// The outcome.
    pub state: State,
    /// What was measured or observed.
    #[serde(rename = "figure")]
    pub message: String,
    /// The suggested fix. Empty if the check passed.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(rename = "remedy")]
    pub suggested_fix: String,
}

/// A named check result, printed as one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// The name of the check.
    pub name: &'static str,
    /// The outcome.
    #[serde(flatten)]
    pub result: CheckResult,
}

/// A check on state of type `F`.
pub struct Check<F> {
    /// The name of the check. Scripts match on it in JSON output.
    pub name: &'static str,
    /// Evaluates the check. Returns `None` if it does not apply to this node.
    pub evaluate: fn(&F) -> Option<CheckResult>,
}

/// The checks for a running node, in output order.
const GROUPS: &[&[Check<Diagnostics>]] = &[
    consensus::CHECKS,
    reachability::CHECKS,
    api::CHECKS,
    api_address::CHECKS,
    pods::CHECKS,
    resources::CHECKS,
    problems::CHECKS,
];

/// Runs all checks for a running node.
pub fn running(diagnostics: &Diagnostics) -> Vec<Finding> {
    let of_host = diagnostics.status.host.iter().flat_map(host::findings);
    let exposed = diagnostics.exposure.iter().filter_map(exposure::finding);
    GROUPS.iter().flat_map(|checks| evaluate_all(checks, diagnostics)).chain(of_host).chain(exposed).collect()
}

/// Runs these checks.
pub fn evaluate_all<F>(checks: &[Check<F>], input: &F) -> Vec<Finding> {
    checks.iter().filter_map(|check| Some(Finding { name: check.name, result: (check.evaluate)(input)? })).collect()
}

/// Returns the result of a check that passes.
pub fn ok(message: impl Into<String>) -> Option<CheckResult> {
    Some(CheckResult { state: State::Ok, message: message.into(), suggested_fix: String::new() })
}

/// Returns a warning with its suggested fix.
pub fn warn(message: impl Into<String>, fix: impl Into<String>) -> Option<CheckResult> {
    Some(CheckResult { state: State::Warn, message: message.into(), suggested_fix: fix.into() })
}

/// Returns a failure with its suggested fix.
pub fn fail(message: impl Into<String>, fix: impl Into<String>) -> Option<CheckResult> {
    Some(CheckResult { state: State::Fail, message: message.into(), suggested_fix: fix.into() })
}

/// The values at which a check starts to warn and to fail.
#[derive(Clone, Copy)]
struct Limits {
    warning: u64,
    failure: u64,
}

/// Grades a value for which higher is worse.
fn high(value: u64, limits: Limits, message: String, fix: &str) -> Option<CheckResult> {
    match value {
        value if value >= limits.failure => fail(message, fix),
        value if value >= limits.warning => warn(message, fix),
        _ => ok(message),
    }
}

/// Grades a value for which lower is worse.
fn low(value: u64, limits: Limits, message: String, fix: &str) -> Option<CheckResult> {
    match value {
        value if value < limits.failure => fail(message, fix),
        value if value < limits.warning => warn(message, fix),
        _ => ok(message),
    }
}

/// Formats a size in MiB or GiB.
pub fn bytes(bytes: u64) -> String {
    match bytes {
        0..1_073_741_824 => format!("{} MiB", bytes >> 20),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

#[cfg(test)]
mod tests;
