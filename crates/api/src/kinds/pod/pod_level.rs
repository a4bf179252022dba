//! Defaults of pod-level resources (`spec.resources`).
//!
//! They derive from the containers' resources, which admission can change. They are therefore applied after admission,
//! and only when a pod is created or resized.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/assign-pod-level-resources/>.

use api_json::{Map, Value};
use api_views::{Container, Pod, PodSpec};

use super::amounts;
use crate::quantity::Quantity;

/// Completes the pod-level requests and limits, if the pod has any.
pub fn default(pod: &mut Pod) {
    let spec = pod.spec();
    let mut requests = spec.resources().requests().clone();
    let mut limits = spec.resources().limits().clone();
    if requests.is_empty() && limits.is_empty() {
        return;
    }

    // Each step builds on the one before it.
    default_huge_page_limits(spec, &requests, &mut limits);
    default_requests(spec, &mut requests, &limits);
    default_limits(spec, &requests, &mut limits);

    let resources = pod.spec_mut().resources_mut();
    if !requests.is_empty() {
        resources.set_requests(Value::Object(requests));
    }
    if !limits.is_empty() {
        resources.set_limits(Value::Object(limits));
    }
}

/// Restores the pod-level resources if an update omits them, as a client does that does not know the field.
pub(super) fn carry_over(new: &mut Pod, old: &Pod) {
    if let (None, Some(stored)) = (new.spec().resources_opt(), old.spec().resources_opt()) {
        new.spec_mut().set_resources(stored.to_value());
    }
}

/// Huge pages that the pod does not mention are limited to the containers' total.
fn default_huge_page_limits(spec: &PodSpec, requests: &Map, limits: &mut Map) {
    for (name, total) in amounts::limits(spec.as_value()) {
        if is_huge_pages(name) && requests.get(name).is_none() {
            limits.entry(name).or_insert_with(|| total.to_string().into());
        }
    }
}

/// A request defaults to the containers' total, or else to the pod's limit.
fn default_requests(spec: &PodSpec, requests: &mut Map, limits: &Map) {
    for (name, total) in amounts::requests(spec.as_value()) {
        if is_cpu_or_memory(name) {
            requests.entry(name).or_insert_with(|| total.to_string().into());
        }
    }

    for (name, limit) in limits {
        if is_cpu_or_memory(name) || is_huge_pages(name) {
            requests.entry(name.as_str()).or_insert_with(|| limit.clone());
        }
    }
}

/// If every container limits a requested resource, the pod's limit defaults to their total, but at least to the request.
fn default_limits(spec: &PodSpec, requests: &Map, limits: &mut Map) {
    for (name, total) in amounts::limits(spec.as_value()) {
        let Some(Ok(request)) = requests.get(name).map(Quantity::from_json) else { continue };
        let has_limit = |container: &Container| container.resources().limits().get(name).is_some();
        let is_limited_everywhere = spec.containers().iter().chain(spec.init_containers()).all(has_limit);

        if is_limited_everywhere && (is_cpu_or_memory(name) || is_huge_pages(name)) {
            limits.entry(name).or_insert_with(|| request.max(total).to_string().into());
        }
    }
}

fn is_cpu_or_memory(resource: &str) -> bool {
    matches!(resource, "cpu" | "memory")
}

fn is_huge_pages(resource: &str) -> bool {
    resource.starts_with("hugepages-")
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use jiff::Timestamp;

    use super::super::POD;
    use super::super::tests::defaulted;
    use super::*;
    use crate::kinds::Ctx;

    /// Creates a pod with these pod-level resources, and a container for each of the other resources.
    fn created(resources: &Value, containers: &[&Value]) -> Value {
        let containers: Vec<Value> = containers.iter().map(|resources| json!({ "resources": **resources })).collect();
        let mut pod = defaulted(json!({ "spec": { "resources": *resources, "containers": containers } }));
        assert_eq!(pod["spec"]["resources"], *resources, "admission sees only what the client sent");

        (POD.hooks().prepare_create)(&mut pod, &Ctx { now: Timestamp::UNIX_EPOCH });
        pod
    }

    #[test]
    fn completes_requests_and_limits_on_create() {
        let check = |resources: Value, containers: &[&Value], expect: Value, class: &str| {
            let pod = created(&resources, containers);
            assert_eq!(pod["spec"]["resources"], expect, "{resources}");
            assert_eq!(pod["status"]["qosClass"], class, "{resources}");
        };
        let sized = |cpu: &str, memory: &str| json!({ "cpu": cpu, "memory": memory });
        let none = json!({});
        let requesting = json!({ "requests": sized("1", "1Gi") });
        let limited = json!({ "limits": sized("1", "1Gi") });

        // Empty pod-level resources stay empty, and the containers determine the class.
        check(json!({}), &[&limited], json!({}), "Guaranteed");
        check(json!({ "requests": {} }), &[&requesting], json!({ "requests": {} }), "Burstable");

        let four = sized("4", "4Gi");
        let two = sized("2", "2Gi");
        check(json!({ "limits": four }), &[&none], json!({ "limits": four, "requests": four }), "Guaranteed");
        check(
            json!({ "limits": four }),
            &[&limited, &requesting],
            json!({ "limits": four, "requests": two }),
            "Burstable",
        );

        let cpu = |amount: &str| json!({ "requests": { "cpu": amount } });
        check(cpu("3"), &[&limited, &requesting], json!({ "requests": sized("3", "2Gi") }), "Burstable");
        let raised = sized("3", "2Gi");
        check(cpu("3"), &[&limited, &limited], json!({ "requests": raised, "limits": raised }), "Guaranteed");
        let bursting = json!({ "requests": sized("1", "1Gi"), "limits": four });
        check(cpu("2"), &[&bursting], json!({ "requests": sized("2", "1Gi"), "limits": four }), "Burstable");

        let huge = json!({ "limits": { "hugepages-2Mi": "4Mi" } });
        let expect = json!({ "requests": { "cpu": "2", "hugepages-2Mi": "4Mi" }, "limits": huge["limits"] });
        check(cpu("2"), &[&huge, &none], expect, "Burstable");
    }

    #[test]
    fn update_and_resize_restore_omitted_resources() {
        let old = created(&json!({ "requests": { "cpu": "2" } }), &[&json!({})]);
        let mut omitted = old.clone();
        omitted["spec"].as_object_mut().expect("a spec").remove("resources");

        let mut updated = omitted.clone();
        (POD.hooks().prepare_update)(&mut updated, &old);
        assert_eq!(updated["spec"]["resources"], old["spec"]["resources"]);

        let mut resized = omitted;
        resized["spec"]["containers"][0]["resources"] = json!({ "requests": { "memory": "1Gi" } });
        POD.prepare_subresource_update(POD.subresource("resize").expect("a subresource"), &mut resized, &old);
        assert_eq!(resized["spec"]["resources"], json!({ "requests": { "cpu": "2", "memory": "1Gi" } }));
    }
}
