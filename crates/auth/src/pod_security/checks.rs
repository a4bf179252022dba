//! The table of pod security checks, and the checks that make up each level. Each check has its own file.
//!
//! A check takes a pod or a pod template. It can change between Kubernetes versions, and a namespace that pins an older
//! version gets the older behavior.

mod allow_privilege_escalation;
mod app_armor_profile;
mod capabilities;
mod capabilities_dropped;
mod helpers;
mod host_namespaces;
mod host_path_volumes;
mod host_ports;
mod host_probes;
mod privileged;
mod proc_mount;
mod restricted_volumes;
mod run_as_non_root;
mod run_as_user;
mod se_linux_options;
mod seccomp_profile;
mod seccomp_profile_set;
mod sysctls;
mod windows_host_process;

use api_json::Value;

use super::{Level, LevelVersion, Version};

/// A pod security check.
struct Check {
    /// A unique ID. Violations are reported in ID order.
    id: &'static str,
    /// The implementation for each Kubernetes minor version at which it changed, in ascending order.
    since: &'static [(u32, Test)],
    /// The ID of the baseline check that this one overrides, in versions where this one applies.
    overrides: &'static str,
}

/// Checks a pod or a pod template.
type Test = fn(&Value) -> Option<Violation>;

/// A violation of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A short description.
    pub reason: &'static str,
    /// The offending fields and the fix.
    pub detail: String,
}

/// The checks of `baseline`.
const BASELINE: [&Check; 12] = [
    &app_armor_profile::CHECK,
    &capabilities::CHECK,
    &host_namespaces::CHECK,
    &host_path_volumes::CHECK,
    &host_ports::CHECK,
    &host_probes::CHECK,
    &privileged::CHECK,
    &proc_mount::BASELINE,
    &se_linux_options::CHECK,
    &seccomp_profile::CHECK,
    &sysctls::CHECK,
    &windows_host_process::CHECK,
];

/// The additional checks of `restricted`.
const RESTRICTED: [&Check; 7] = [
    &allow_privilege_escalation::CHECK,
    &capabilities_dropped::CHECK,
    &proc_mount::RESTRICTED,
    &restricted_volumes::CHECK,
    &run_as_non_root::CHECK,
    &run_as_user::CHECK,
    &seccomp_profile_set::CHECK,
];

impl Check {
    /// Returns the implementation for a minor version, if the check exists in it.
    fn test(&self, minor: u32) -> Option<Test> {
        self.since.iter().rev().find(|(since, _)| *since <= minor).map(|(_, test)| *test)
    }
}

/// Returns all of a pod's violations of a level.
#[must_use]
pub fn evaluate(of: LevelVersion, pod: &Value) -> Vec<Violation> {
    let minor = match of.version {
        Version::Minor(minor) => minor,
        Version::Latest => u32::MAX,
    };
    let restricted: &[&Check] = if of.level == Level::Restricted { &RESTRICTED } else { &[] };
    let replaced = |check: &Check| restricted.iter().any(|by| by.overrides == check.id && by.test(minor).is_some());
    let baseline: &[&Check] = if of.level == Level::Privileged { &[] } else { &BASELINE };
    let checks = baseline.iter().filter(|check| !replaced(check)).chain(restricted);
    checks.filter_map(|check| check.test(minor)?(pod)).collect()
}

/// Returns the short descriptions, or `None` if there are no violations.
#[must_use]
pub fn reasons(violations: &[Violation]) -> Option<String> {
    let all: Vec<&str> = violations.iter().map(|one| one.reason).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

/// Returns the descriptions with the details needed to fix the pod, or `None` if there are no violations.
#[must_use]
pub fn detail(violations: &[Violation]) -> Option<String> {
    let all: Vec<String> = violations.iter().map(|one| format!("{} ({})", one.reason, one.detail)).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

#[cfg(test)]
mod tests;
