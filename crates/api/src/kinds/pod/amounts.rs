//! Computes a pod's total resource requests and limits.
//!
//! [`requests`] and [`limits`] sum over containers. [`effective_requests`] and [`effective_limits`] also include
//! pod-level resources (`spec.resources`) and overhead. See
//! <https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/#resource-sharing-within-containers>.

use std::borrow::Cow;
use std::collections::BTreeMap;

use api_json::Value;

use super::super::read::{entries, indexed, items, text};
use crate::condition;
use crate::quantity::{Format, Quantity};

/// Returns the peak requests of the containers: all regular containers and sidecars, or one init container and the
/// sidecars before it, whichever is larger.
#[must_use]
pub fn requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    aggregate(spec, "/resources/requests")
}

/// Like [`requests`], for limits. Containers without a limit add nothing.
#[must_use]
pub fn limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    aggregate(spec, "/resources/limits")
}

/// Returns the pod's requests without overhead. Pod-level requests override the container totals.
#[must_use]
pub fn pod_requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = requests(spec);
    sum.extend(pod_level(spec, "/resources/requests"));
    sum
}

/// Like [`pod_requests`], for limits.
#[must_use]
pub fn pod_limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = limits(spec);
    sum.extend(pod_level(spec, "/resources/limits"));
    sum
}

/// Returns the pod's effective requests. Pod-level requests override the container totals, and overhead is added.
#[must_use]
pub fn effective_requests(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = pod_requests(spec);
    for (name, overhead) in quantities(spec, "/overhead") {
        let total = sum.get(name).map_or_else(|| overhead.clone(), |known| known.plus(&overhead));
        sum.insert(name, total);
    }
    sum
}

/// Returns the pod's effective limits. Overhead is added only to limits that are set.
#[must_use]
pub fn effective_limits(spec: &Value) -> BTreeMap<&str, Quantity> {
    let mut sum = pod_limits(spec);
    for (name, overhead) in quantities(spec, "/overhead") {
        if let Some(known) = sum.get_mut(name) {
            *known = known.plus(&overhead);
        }
    }
    sum
}

/// Returns the pod's spec with the CPU and memory that the scheduler and quotas must reserve for it.
///
/// During a resize, each amount is the largest of the desired, the allocated and the actual one. The desired amounts of
/// an infeasible resize are ignored. The spec is borrowed if no amount differs.
#[must_use]
pub fn reserved_spec(pod: &Value) -> Cow<'_, Value> {
    let spec = &pod["spec"];
    // The condition of an earlier generation says nothing about the current spec.
    let infeasible = condition::of(pod, "PodResizePending").is_some_and(|pending| {
        pending["reason"] == "Infeasible" && pending["observedGeneration"] == pod["metadata"]["generation"]
    });

    let mut reserved = Cow::Borrowed(spec);
    for (list, statuses) in
        [("containers", "/status/containerStatuses"), ("initContainers", "/status/initContainerStatuses")]
    {
        let statuses = indexed(items(pod, statuses), "/name");
        for (index, container) in spec[list].as_array().into_iter().flatten().enumerate() {
            let Some(status) = statuses.get(text(container, "/name")) else { continue };
            for (part, name, amount) in reserved_amounts(container, status, infeasible) {
                reserved.to_mut()[list][index]["resources"][part][name] = amount.to_string().into();
            }
        }
    }

    for (part, name, amount) in reserved_amounts(spec, &pod["status"], infeasible) {
        reserved.to_mut()["resources"][part][name] = amount.to_string().into();
    }
    reserved
}

/// Returns the amounts from the status of a container or pod that replace the desired ones.
///
/// Each is `requests` or `limits`, the resource name, and the amount.
fn reserved_amounts(spec: &Value, status: &Value, infeasible: bool) -> Vec<(&'static str, &'static str, Quantity)> {
    let (Some(desired), Some(actual)) = (spec.get("resources"), status.get("resources")) else { return Vec::new() };
    let parse = |amount: &Value| Quantity::from_json(amount).ok();
    let zero = || Quantity::from_nanos(0, Format::DecimalSi);

    let reserved = |(part, name): (&'static str, &'static str)| {
        let desired = desired[part].get(name)?;
        let actual = &actual[part][name];
        let allocated = if part == "requests" { &status["allocatedResources"][name] } else { actual };
        if desired == actual && desired == allocated {
            return None;
        }

        let largest = [actual, allocated].into_iter().filter_map(parse).max_by_key(Quantity::nanos);
        // A pod's status includes its overhead.
        let largest =
            largest.map_or_else(zero, |largest| largest.minus(&parse(&spec["overhead"][name]).unwrap_or_else(zero)));
        (infeasible || largest > parse(desired)?).then_some((part, name, largest))
    };

    let all = [("requests", "cpu"), ("requests", "memory"), ("limits", "cpu"), ("limits", "memory")];
    all.into_iter().filter_map(reserved).collect()
}

/// Returns whether the pod has pod-level requests or limits.
#[must_use]
pub fn has_pod_level_resources(spec: &Value) -> bool {
    ["/resources/requests", "/resources/limits"].iter().any(|pointer| pod_level(spec, pointer).next().is_some())
}

/// Returns the pod-level amounts. Only CPU, memory and huge pages are supported at pod level.
fn pod_level<'a>(spec: &'a Value, pointer: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    quantities(spec, pointer).filter(|(name, _)| ["cpu", "memory"].contains(name) || name.starts_with("hugepages-"))
}

/// Returns the valid amounts in the map at a JSON pointer, such as `/resources/requests` or `/overhead`.
fn quantities<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = (&'a str, Quantity)> {
    entries(object, pointer).filter_map(|(name, amount)| Some((name, Quantity::from_json(amount).ok()?)))
}

/// Returns the most that a pod's containers need at one time: the larger of what its containers and sidecars need
/// together, and what any init container needs with the sidecars started before it. `pointer` selects requests or
/// limits.
fn aggregate<'a>(spec: &'a Value, pointer: &str) -> BTreeMap<&'a str, Quantity> {
    let mut sum: BTreeMap<&str, Quantity> = BTreeMap::new();
    let mut sidecars = sum.clone();
    let mut peak = sum.clone();

    for container in items(spec, "/containers") {
        add(&mut sum, container, pointer);
    }

    for container in items(spec, "/initContainers") {
        if text(container, "/restartPolicy") == "Always" {
            add(&mut sum, container, pointer);
            add(&mut sidecars, container, pointer);
        }

        // Only the resources that this container names can reach a new peak.
        let running = |(name, _)| sidecars.get(name).map(|amount: &Quantity| (name, amount.clone()));
        let mut concurrent: BTreeMap<&str, Quantity> = quantities(container, pointer).filter_map(running).collect();
        if text(container, "/restartPolicy") != "Always" {
            add(&mut concurrent, container, pointer);
        }
        raise(&mut peak, concurrent);
    }

    raise(&mut sum, peak);
    sum
}

fn add<'a>(sum: &mut BTreeMap<&'a str, Quantity>, container: &'a Value, pointer: &str) {
    for (name, amount) in quantities(container, pointer) {
        let total = sum.get(name).map_or_else(|| amount.clone(), |known| known.plus(&amount));
        sum.insert(name, total);
    }
}

/// Raises each amount in `most` to the one in `other`, if that is larger.
fn raise<'a>(most: &mut BTreeMap<&'a str, Quantity>, other: BTreeMap<&'a str, Quantity>) {
    for (name, amount) in other {
        if most.get(name).is_none_or(|known| amount > *known) {
            most.insert(name, amount);
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn resize_reserves_largest_amount() {
        let cpu = |cpu: &str| json!({ "requests": { "cpu": cpu } });
        let check = |[desired, allocated, actual]: [&str; 3], infeasible_in: i64, expect: i64| {
            let status = json!({ "name": "c", "resources": cpu(actual), "allocatedResources": { "cpu": allocated } });
            let in_container = json!({
                "spec": { "containers": [{ "name": "c", "resources": cpu(desired) }] },
                "status": { "containerStatuses": [status] },
            });
            let in_pod = json!({ "spec": { "resources": cpu(desired) }, "status": status });
            for mut pod in [in_container, in_pod] {
                pod["metadata"] = json!({ "generation": 2 });
                pod["status"]["conditions"] = json!([{ "type": "PodResizePending", "reason": "Infeasible", "observedGeneration": infeasible_in }]);
                assert_eq!(effective_requests(&reserved_spec(&pod))["cpu"].value(), expect, "{pod}");
            }
        };

        check(["1", "1", "1"], 0, 1);
        check(["3", "1", "1"], 0, 3);
        check(["1", "3", "2"], 0, 3);
        check(["1", "1", "3"], 0, 3);
        check(["9", "2", "1"], 2, 2);
        check(["9", "2", "1"], 1, 9);

        let status = json!({ "resources": cpu("3"), "allocatedResources": { "cpu": "3" } });
        let with_overhead = json!({ "spec": { "resources": cpu("2"), "overhead": { "cpu": "1" } }, "status": status });
        assert!(matches!(reserved_spec(&with_overhead), Cow::Borrowed(_)));
    }
}
