//! Counters of pod and container starts and terminations since the kubelet started, under upstream's metric names.

use std::collections::BTreeMap;

use api::kinds::read::{items, text};
use api_json::Value;

use super::exposition::Page;
use crate::model::{Kind, Pod};
use crate::step::{Outcome, Step, StepResult};

/// The `container_type` label and the status list of each kind of container.
const KINDS: [(Kind, &str, &str); 3] = [
    (Kind::Main, "container", "/containerStatuses"),
    (Kind::Init, "init_container", "/initContainerStatuses"),
    (Kind::Ephemeral, "ephemeral_container", "/ephemeralContainerStatuses"),
];

/// Counters of pod and container lifecycle events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LifecycleCounters {
    pods: u64,
    pod_errors: u64,
    user_namespaced_pods: u64,
    user_namespaced_pod_errors: u64,
    /// By container type.
    containers: BTreeMap<&'static str, u64>,
    /// By container type and error code.
    container_errors: BTreeMap<(&'static str, &'static str), u64>,
    /// By container type, exit code and reason.
    terminations: BTreeMap<(&'static str, i64, String), u64>,
    /// Node-pressure evictions by signal.
    evictions: BTreeMap<&'static str, u64>,
}

impl LifecycleCounters {
    /// Counts the attempts to start a sandbox or container in a pod's step results.
    pub fn count_starts(&mut self, pod: &Pod, results: &[StepResult]) {
        let user_namespaced = u64::from(pod.spec.host_users == Some(false));
        for result in results {
            let failed = matches!(result.outcome, Outcome::Failed { .. });
            // An attempt is counted at the step that ends it.
            let (name, code) = match (&result.step, failed) {
                (Step::RunSandbox { .. }, _) | (Step::AttachNetwork | Step::SetPodResources { .. }, true) => {
                    self.pods += 1;
                    self.pod_errors += u64::from(failed);
                    self.user_namespaced_pods += user_namespaced;
                    self.user_namespaced_pod_errors += user_namespaced * u64::from(failed);
                    continue;
                }
                (Step::PullImage { container, .. }, true) => (container, "ErrImagePull"),
                (Step::PrepareContainer { name, .. }, true) => (name, "CreateContainerConfigError"),
                (Step::CreateContainer(spec), true) => (&spec.name, "CreateContainerError"),
                (Step::StartContainer(target), _) => (&target.name, "RunContainerError"),
                _ => continue,
            };
            let kind = pod.container(name).map(|(kind, _)| kind);
            let Some((_, container_type, _)) = KINDS.into_iter().find(|(known, ..)| Some(*known) == kind) else {
                continue;
            };
            *self.containers.entry(container_type).or_default() += 1;
            if failed {
                *self.container_errors.entry((container_type, code)).or_default() += 1;
                self.user_namespaced_pod_errors += user_namespaced;
            }
        }
    }

    /// Counts the terminated containers that the `new` pod status has and the `old` one does not.
    pub fn count_terminations(&mut self, old: &Value, new: &Value) {
        for (_, container_type, list) in KINDS {
            let is_new = |one: &&Value| terminated(old, list).all(|known| known["containerID"] != one["containerID"]);
            for one in terminated(new, list).filter(is_new) {
                let key =
                    (container_type, one["exitCode"].as_i64().unwrap_or_default(), text(one, "/reason").to_owned());
                *self.terminations.entry(key).or_default() += 1;
            }
        }
    }

    /// Counts a node-pressure eviction.
    pub fn count_eviction(&mut self, signal: &'static str) {
        *self.evictions.entry(signal).or_default() += 1;
    }

    pub(super) fn render(&self, page: &mut Page) {
        for (name, help, count) in [
            ("kubelet_started_pods_total", "Attempts to start a pod sandbox", self.pods),
            ("kubelet_started_pods_errors_total", "Failed attempts to start a pod sandbox", self.pod_errors),
            (
                "kubelet_started_user_namespaced_pods_total",
                "Attempts to start the sandbox of a pod with a user namespace",
                self.user_namespaced_pods,
            ),
            (
                "kubelet_started_user_namespaced_pods_errors_total",
                "Failed attempts to start the sandbox or a container of a pod with a user namespace",
                self.user_namespaced_pod_errors,
            ),
        ] {
            page.family(name, "counter", help).add(&[], count);
        }
        let mut family = page.family("kubelet_started_containers_total", "counter", "Attempts to start a container");
        for (container_type, count) in &self.containers {
            family.add(&[("container_type", container_type)], count);
        }
        let mut family =
            page.family("kubelet_started_containers_errors_total", "counter", "Failed attempts to start a container");
        for ((container_type, code), count) in &self.container_errors {
            family.add(&[("code", code), ("container_type", container_type)], count);
        }
        let mut family = page.family("kubelet_evictions", "counter", "Pods evicted because of node pressure");
        for (signal, count) in &self.evictions {
            family.add(&[("eviction_signal", signal)], count);
        }
        let mut family = page.family("kubelet_terminated_containers_total", "counter", "Container terminations");
        for ((container_type, code, reason), count) in &self.terminations {
            family.add(
                &[("container_type", container_type), ("exit_code", &code.to_string()), ("reason", reason)],
                count,
            );
        }
    }
}

/// Returns the current and previous terminated states in a list of container statuses. A state without a container ID
/// describes no observed exit.
fn terminated<'a>(status: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let states = items(status, list).iter().flat_map(|one| [&one["state"], &one["lastState"]]);
    states.filter_map(|state| state.get("terminated")).filter(|one| one.get("containerID").is_some())
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use jiff::Timestamp;

    use super::*;
    use crate::step::Target;

    fn samples(counters: &LifecycleCounters) -> Vec<String> {
        let mut page = Page::default();
        counters.render(&mut page);
        page.text().lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0")).map(str::to_owned).collect()
    }

    #[test]
    fn counts_starts_and_their_errors() {
        let pod = Pod::read(&json!({"spec": {"hostUsers": false, "initContainers": [{"name": "i"}]}})).unwrap();
        let at = Timestamp::UNIX_EPOCH;
        let result = |step, outcome| StepResult { step, started_at: at, finished_at: at, outcome };
        let start = || Step::StartContainer(Target { name: "i".into(), ..Target::default() });
        let results = [
            result(Step::AttachNetwork, Outcome::Done),
            result(Step::RunSandbox { spec: Box::default(), runtime_class: String::new() }, Outcome::Done),
            result(start(), Outcome::Failed { message: String::new() }),
            result(start(), Outcome::Done),
        ];
        let mut counters = LifecycleCounters::default();
        counters.count_starts(&pod, &results);
        let expect = [
            "kubelet_started_pods_total 1",
            "kubelet_started_user_namespaced_pods_total 1",
            "kubelet_started_user_namespaced_pods_errors_total 1",
            r#"kubelet_started_containers_total{container_type="init_container"} 2"#,
            r#"kubelet_started_containers_errors_total{code="RunContainerError",container_type="init_container"} 1"#,
        ];
        assert_eq!(samples(&counters), expect);
    }

    #[test]
    fn counts_evictions_by_signal() {
        let mut counters = LifecycleCounters::default();
        counters.count_eviction("memory.available");
        assert_eq!(samples(&counters), [r#"kubelet_evictions{eviction_signal="memory.available"} 1"#]);
    }

    #[test]
    fn counts_each_termination_once() {
        let status = |field: &str, id: &str| {
            let exit = json!({"containerID": id, "exitCode": 139, "reason": "Error"});
            json!({"containerStatuses": [{field: {"terminated": exit}}]})
        };
        let mut counters = LifecycleCounters::default();
        for pair in [json!({}), status("state", "0"), status("lastState", "0"), status("lastState", "1")].windows(2) {
            counters.count_terminations(&pair[0], &pair[1]);
        }
        let expect =
            r#"kubelet_terminated_containers_total{container_type="container",exit_code="139",reason="Error"} 2"#;
        assert_eq!(samples(&counters), [expect]);
    }
}
