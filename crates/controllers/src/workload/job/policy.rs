//! Evaluates a Job's pod failure policy and success policy.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-failure-policy>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#success-policy>.

use api::kinds::job::indexes::Indexes;
use api_views::{
    Job, Pod, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
    SuccessPolicyRule,
};

use crate::resource_ext::ResourceExt;

/// The failure policy rule that a failed pod matches.
pub(super) struct RuleMatch {
    /// The rule's action.
    pub(super) action: String,
    /// The condition message, if the rule fails the Job.
    pub(super) message: String,
}

/// Returns the first failure policy rule that the pod matches.
pub(super) fn matched(job: &Job, pod: &Pod) -> Option<RuleMatch> {
    let rules = job.spec().pod_failure_policy().rules();
    rules.iter().enumerate().find_map(|(index, rule)| matched_by(index, rule, pod))
}

fn matched_by(index: usize, rule: &PodFailurePolicyRule, pod: &Pod) -> Option<RuleMatch> {
    let action = rule.action();
    let pod_key = format!("{}/{}", pod.namespace(), pod.name());

    let why = match rule.on_exit_codes_opt() {
        Some(required) => {
            let (container, code) = exit(pod, required)?;
            format!("Container {container} for pod {pod_key} failed with exit code {code}")
        }
        None => format!("Pod {pod_key} has condition {}", condition(pod, rule.on_pod_conditions())?),
    };
    Some(RuleMatch { action: action.to_owned(), message: format!("{why} matching {action} rule at index {index}") })
}

/// Returns the first container whose non-zero exit code matches, and that code.
fn exit<'a>(pod: &'a Pod, required: &PodFailurePolicyOnExitCodesRequirement) -> Option<(&'a str, i64)> {
    for status in pod.status().container_statuses().iter().chain(pod.status().init_container_statuses()) {
        let code = status.state().terminated().exit_code();
        if code == 0 || required.container_name_opt().is_some_and(|name| name != status.name()) {
            continue;
        }

        let is_listed = required.values().iter().any(|value| value.as_i64() == Some(code));
        let matches = if required.operator() == "In" { is_listed } else { !is_listed };
        if matches {
            return Some((status.name(), code));
        }
    }
    None
}

/// Returns the type of the first pod condition that matches a pattern.
fn condition<'a>(pod: &'a Pod, patterns: &[PodFailurePolicyOnPodConditionsPattern]) -> Option<&'a str> {
    let matching = pod.status().conditions().iter().find(|condition| {
        patterns.iter().any(|pattern| pattern.type_() == condition.type_() && pattern.status() == condition.status())
    })?;
    Some(matching.type_())
}

/// Returns the condition message if the success policy is met.
pub(super) fn met(job: &Job, done: &Indexes, completions: i64) -> Option<String> {
    if done.is_empty() {
        return None;
    }

    let holds = |rule: &SuccessPolicyRule| {
        let required = rule.succeeded_count_opt();
        match rule.succeeded_indexes_opt().map(|text| Indexes::read(text, completions)) {
            Some(among) if among.is_empty() => false,
            Some(among) => done.common_count(&among) >= required.unwrap_or_else(|| among.total()),
            None => required.is_some_and(|required| done.total() >= required),
        }
    };

    let index = job.spec().success_policy().rules().iter().position(holds)?;
    Some(format!("Matched rules at index {index}"))
}
