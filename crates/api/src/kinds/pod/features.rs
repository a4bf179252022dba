//! Node declared features: the entries of a Node's `status.declaredFeatures`, and which of them a pod requires.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/node-declared-features/>.

use api_json::Value;

use super::super::read::{items, text};

const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";
const RESTART_ALL: &str = "RestartAllContainersOnContainerExits";

/// The features that the kubelet of this release declares, sorted as the API requires.
pub const DECLARED: &[&str] = &[POD_LEVEL_RESIZE, INIT_CONTAINER_RESIZE, RESTART_ALL];

/// Returns the features that a node needs to run the pod.
#[must_use]
pub fn required_to_run(pod: &Value) -> Vec<&'static str> {
    restarts_all(pod).then_some(RESTART_ALL).into_iter().collect()
}

/// Returns the features that a node needs to apply an update of the pod, sorted.
#[must_use]
pub fn required_to_update(old: &Value, new: &Value) -> Vec<&'static str> {
    let pod_level = old.pointer("/spec/resources") != new.pointer("/spec/resources");
    let mut init = items(old, "/spec/initContainers").iter().zip(items(new, "/spec/initContainers"));
    let init =
        init.any(|(old, new)| text(old, "/restartPolicy") != "Always" && old.get("resources") != new.get("resources"));
    [pod_level.then_some(POD_LEVEL_RESIZE), init.then_some(INIT_CONTAINER_RESIZE)].into_iter().flatten().collect()
}

/// Returns whether any container has a `RestartAllContainers` rule.
pub(super) fn restarts_all(pod: &Value) -> bool {
    let all = ["/spec/initContainers", "/spec/containers"].into_iter().flat_map(|list| items(pod, list));
    let mut rules = all.flat_map(|one| items(one, "/restartPolicyRules"));
    rules.any(|rule| text(rule, "/action") == "RestartAllContainers")
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn resize_requires_features() {
        let pod = |[whole, init, sidecar, main]: [u8; 4]| {
            let cpu = |cpu: u8| json!({ "requests": { "cpu": cpu.to_string() } });
            let init = json!([{ "resources": cpu(init) }, { "resources": cpu(sidecar), "restartPolicy": "Always" }]);
            json!({ "spec": { "resources": cpu(whole), "initContainers": init, "containers": [{ "resources": cpu(main) }] } })
        };
        let check = |new: [u8; 4], expect: &[&str]| assert_eq!(required_to_update(&pod([1; 4]), &pod(new)), expect);

        check([1, 1, 2, 2], &[]);
        check([2, 1, 1, 1], &[POD_LEVEL_RESIZE]);
        check([1, 2, 1, 1], &[INIT_CONTAINER_RESIZE]);
        assert!(DECLARED.is_sorted());
    }
}
