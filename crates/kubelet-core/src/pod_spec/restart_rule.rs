//! `restartPolicyRules`, which match exit codes and take precedence over the restart policy.

use api_views::{ContainerRestartRule, Pod};

use super::PodContainers;

/// Returns whether a rule applies to an exit code.
pub(crate) fn matches(rule: &ContainerRestartRule, code: i32) -> bool {
    let exit_codes = rule.exit_codes();
    let is_listed = exit_codes.values().iter().any(|value| value.as_i64() == Some(code.into()));

    match exit_codes.operator() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        _ => false,
    }
}

/// Returns whether a rule restarts all containers.
pub(crate) fn restarts_all(rule: &ContainerRestartRule) -> bool {
    rule.action() == "RestartAllContainers"
}

/// Returns whether any container has a `RestartAllContainers` rule.
pub(crate) fn can_restart_all(pod: &Pod) -> bool {
    pod.all_containers().flat_map(|(_, container)| container.restart_policy_rules()).any(restarts_all)
}
