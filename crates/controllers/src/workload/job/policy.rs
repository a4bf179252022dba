//! Evaluates a Job's pod failure policy and success policy.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-failure-policy>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#success-policy>.

use api::kinds::job::indexes::Indexes;
use api::kinds::read::text;
use api::meta;
use api_json::Value;
use api_views::{
    ContainerStatus, Job, Pod, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
    PodFailurePolicyRule, SuccessPolicyRule,
};

/// The failure policy rule that a failed pod matches.
pub(super) struct RuleMatch {
    /// The rule's action.
    pub(super) action: String,
    /// The condition message, if the rule fails the Job.
    pub(super) message: String,
}

/// Returns the first failure policy rule that the pod matches.
pub(super) fn matched(job: &Job, pod: &Pod) -> Option<RuleMatch> {
    let rules = job.spec().pod_failure_policy().rules().iter().enumerate();
    rules.filter_map(|(index, rule)| matched_by(index, rule, pod)).next()
}

fn matched_by(index: usize, rule: &PodFailurePolicyRule, pod: &Pod) -> Option<RuleMatch> {
    let action = rule.action();
    let pod_key = format!("{}/{}", meta::namespace(pod), meta::name(pod));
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
    let name = required.container_name_opt();
    let values = required.values();
    let fits = |code: i64| values.iter().any(|value| value.as_i64() == Some(code)) == (required.operator() == "In");
    let ended = |status: &'a ContainerStatus| Some((status.name(), status.state().terminated().exit_code_opt()?));
    let all = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses()).filter_map(ended);
    all.filter(|(container, _)| name.is_none_or(|name| name == *container)).find(|(_, code)| *code != 0 && fits(*code))
}

/// Returns the type of the first pod condition that matches a pattern.
fn condition<'a>(pod: &'a Pod, patterns: &[PodFailurePolicyOnPodConditionsPattern]) -> Option<&'a str> {
    let alike = |one: &Value, other: &Value| ["/type", "/status"].iter().all(|at| text(one, at) == text(other, at));
    let found = pod.status().conditions().iter().find(|one| patterns.iter().any(|other| alike(one, other)))?;
    Some(found.type_())
}

/// Returns the condition message if the success policy is met.
pub(super) fn met(job: &Job, done: &Indexes, completions: i64) -> Option<String> {
    let rules = job.spec().success_policy().rules().iter();
    let holds = |rule: &SuccessPolicyRule| {
        let required = rule.succeeded_count_opt();
        match rule.succeeded_indexes_opt().map(|text| Indexes::read(text, completions)) {
            Some(among) if among.is_empty() => false,
            Some(among) => done.common_count(&among) >= required.unwrap_or_else(|| among.total()),
            None => required.is_some_and(|required| done.total() >= required),
        }
    };
    if done.is_empty() {
        return None;
    }
    let index = rules.map(holds).position(|holds| holds)?;
    Some(format!("Matched rules at index {index}"))
}
