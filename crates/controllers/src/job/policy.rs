//! Evaluates a Job's pod failure policy and success policy.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-failure-policy>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#success-policy>.

use api::kinds::job::indexes::Indexes;
use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

/// The failure policy rule that a failed pod matches.
pub(super) struct RuleMatch {
    /// The rule's action.
    pub(super) action: String,
    /// The condition message, if the rule fails the Job.
    pub(super) message: String,
}

/// Returns the first failure policy rule that the pod matches.
pub(super) fn matched(job: &Value, pod: &Value) -> Option<RuleMatch> {
    let rules = items(job, "/spec/podFailurePolicy/rules").iter().enumerate();
    rules.filter_map(|(index, rule)| matched_by(index, rule, pod)).next()
}

fn matched_by(index: usize, rule: &Value, pod: &Value) -> Option<RuleMatch> {
    let action = text(rule, "/action");
    let pod_key = format!("{}/{}", meta::namespace(pod), meta::name(pod));
    let why = match rule.get("onExitCodes").filter(|codes| codes.is_object()) {
        Some(required) => {
            let (container, code) = exit(pod, required)?;
            format!("Container {container} for pod {pod_key} failed with exit code {code}")
        }
        None => format!("Pod {pod_key} has condition {}", condition(pod, items(rule, "/onPodConditions"))?),
    };
    Some(RuleMatch { action: action.to_owned(), message: format!("{why} matching {action} rule at index {index}") })
}

/// Returns the first container whose non-zero exit code matches, and that code.
fn exit<'a>(pod: &'a Value, required: &Value) -> Option<(&'a str, i64)> {
    let name = required.get("containerName").and_then(Value::as_str);
    let values = items(required, "/values");
    let fits =
        |code: i64| values.iter().any(|value| value.as_i64() == Some(code)) == (text(required, "/operator") == "In");
    let ended =
        |status: &'a Value| Some((text(status, "/name"), status.pointer("/state/terminated/exitCode")?.as_i64()?));
    let lists = ["/status/containerStatuses", "/status/initContainerStatuses"];
    let all = lists.into_iter().flat_map(|list| items(pod, list)).filter_map(ended);
    all.filter(|(container, _)| name.is_none_or(|name| name == *container)).find(|(_, code)| *code != 0 && fits(*code))
}

/// Returns the type of the first pod condition that matches a pattern.
fn condition<'a>(pod: &'a Value, patterns: &[Value]) -> Option<&'a str> {
    let alike = |one: &Value, other: &Value| ["/type", "/status"].iter().all(|at| text(one, at) == text(other, at));
    let found = items(pod, "/status/conditions").iter().find(|one| patterns.iter().any(|other| alike(one, other)))?;
    Some(text(found, "/type"))
}

/// Returns the condition message if the success policy is met.
pub(super) fn met(job: &Value, done: &Indexes, completions: i64) -> Option<String> {
    let rules = items(job, "/spec/successPolicy/rules").iter();
    let holds = |rule: &Value| {
        let required = rule.get("succeededCount").and_then(Value::as_i64);
        match rule.get("succeededIndexes").and_then(Value::as_str).map(|text| Indexes::read(text, completions)) {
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
