//! Counters of pod and container starts and terminations since the kubelet started, under upstream's metric names.

use std::collections::BTreeMap;

use api_views::{ContainerStateTerminated, Pod, PodStatus};

use super::exposition::Page;
use crate::pod_spec::{Kind, PodContainers, defaults};
use crate::status::reported;
use crate::step::{Outcome, Step, StepResult};

/// The labels under which a container's exit is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Termination {
    container_type: &'static str,
    exit_code: i64,
    reason: String,
}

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
    terminations: BTreeMap<Termination, u64>,
    /// Node-pressure evictions by signal.
    evictions: BTreeMap<&'static str, u64>,
}

impl LifecycleCounters {
    /// Counts the attempts to start a sandbox or container in a pod's step results.
    pub fn count_starts(&mut self, pod: &Pod, results: &[StepResult]) {
        for result in results {
            let failed = matches!(result.outcome, Outcome::Failed { .. });

            // An attempt is counted at the step that ends it.
            match &result.step {
                Step::RunSandbox { .. } => self.count_sandbox(pod, failed),
                Step::StartContainer(target) => {
                    self.count_container(pod, &target.name, failed.then_some("RunContainerError"))
                }
                _ if !failed => {}
                Step::AttachNetwork | Step::SetPodResources { .. } => self.count_sandbox(pod, failed),
                Step::PullImage { container, .. } => self.count_container(pod, container, Some("ErrImagePull")),
                Step::PrepareContainer { name, .. } => {
                    self.count_container(pod, name, Some("CreateContainerConfigError"))
                }
                Step::CreateContainer(spec) => self.count_container(pod, &spec.name, Some("CreateContainerError")),
                _ => {}
            }
        }
    }

    fn count_sandbox(&mut self, pod: &Pod, failed: bool) {
        self.pods += 1;
        self.pod_errors += u64::from(failed);

        if !defaults::host_users(pod) {
            self.user_namespaced_pods += 1;
            self.user_namespaced_pod_errors += u64::from(failed);
        }
    }

    fn count_container(&mut self, pod: &Pod, name: &str, error_code: Option<&'static str>) {
        let Some((kind, _)) = pod.container(name) else { return };
        *self.containers.entry(container_type(kind)).or_default() += 1;

        let Some(code) = error_code else { return };
        *self.container_errors.entry((container_type(kind), code)).or_default() += 1;
        if !defaults::host_users(pod) {
            self.user_namespaced_pod_errors += 1;
        }
    }

    /// Counts the terminated containers that the `new` pod status has and the `old` one does not.
    pub fn count_terminations(&mut self, old: &PodStatus, new: &PodStatus) {
        for kind in [Kind::Main, Kind::Init, Kind::Ephemeral] {
            for exit in terminated(new, kind) {
                if terminated(old, kind).any(|counted| counted.container_id() == exit.container_id()) {
                    continue;
                }

                let key = Termination {
                    container_type: container_type(kind),
                    exit_code: exit.exit_code(),
                    reason: exit.reason().to_owned(),
                };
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
        for (Termination { container_type, exit_code, reason }, count) in &self.terminations {
            let exit_code = exit_code.to_string();
            family.add(&[("container_type", container_type), ("exit_code", &exit_code), ("reason", reason)], count);
        }
    }
}

fn container_type(kind: Kind) -> &'static str {
    match kind {
        Kind::Main => "container",
        Kind::Init => "init_container",
        Kind::Ephemeral => "ephemeral_container",
    }
}

/// Returns the current and previous terminated states in a list of container statuses. A state without a container ID
/// describes no observed exit.
fn terminated(status: &PodStatus, kind: Kind) -> impl Iterator<Item = &ContainerStateTerminated> {
    let states =
        reported::containers(status, kind).iter().flat_map(|container| [container.state(), container.last_state()]);
    states.filter_map(|state| state.terminated_opt()).filter(|exit| exit.container_id_opt().is_some())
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
        let pod = Pod::from(json!({"spec": {"hostUsers": false, "initContainers": [{"name": "i"}]}}));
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
            counters.count_terminations(PodStatus::of(&pair[0]), PodStatus::of(&pair[1]));
        }
        let expect =
            r#"kubelet_terminated_containers_total{container_type="container",exit_code="139",reason="Error"} 2"#;
        assert_eq!(samples(&counters), [expect]);
    }
}
