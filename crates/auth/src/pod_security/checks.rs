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

use api_views::Pod;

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
type Test = fn(&Pod) -> Option<Violation>;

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
pub fn evaluate(standard: LevelVersion, pod: &Pod) -> Vec<Violation> {
    let minor = match standard.version {
        Version::Minor(minor) => minor,
        Version::Latest => u32::MAX,
    };
    let restricted: &[&Check] = match standard.level {
        Level::Privileged => return Vec::new(),
        Level::Baseline => &[],
        Level::Restricted => &RESTRICTED,
    };

    let is_overridden = |check: &Check| {
        restricted.iter().any(|stricter| stricter.overrides == check.id && stricter.test(minor).is_some())
    };
    let checks = BASELINE.iter().filter(|check| !is_overridden(check)).chain(restricted);
    let tests = checks.filter_map(|check| check.test(minor));
    tests.filter_map(|test| test(pod)).collect()
}

/// Returns the short descriptions, or `None` if there are no violations.
#[must_use]
pub fn reasons(violations: &[Violation]) -> Option<String> {
    let descriptions: Vec<&str> = violations.iter().map(|violation| violation.reason).collect();
    (!descriptions.is_empty()).then(|| descriptions.join(", "))
}

/// Returns the descriptions with the details needed to fix the pod, or `None` if there are no violations.
#[must_use]
pub fn detail(violations: &[Violation]) -> Option<String> {
    let descriptions: Vec<String> =
        violations.iter().map(|violation| format!("{} ({})", violation.reason, violation.detail)).collect();
    (!descriptions.is_empty()).then(|| descriptions.join(", "))
}

#[cfg(test)]
mod tests;
