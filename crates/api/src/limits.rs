//! LimitRange enforcement: applies defaults to new pods, and checks pods and PersistentVolumeClaims.
//!
//! See <https://kubernetes.io/docs/concepts/policy/limit-range/>.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use api_json::Value;

use crate::kinds::pod::amounts;
use crate::kinds::read::{child, entries, items, text};
use crate::quantity::Quantity;

/// The annotation that records which defaults were applied.
const ANNOTATION: &str = "kubernetes.io/limit-ranger";

const LISTS: [&str; 2] = ["containers", "initContainers"];

type Amounts<'a> = BTreeMap<&'a str, Quantity>;

/// Applies the range's default requests and limits to containers that lack them.
pub fn fill(range: &Value, pod: &mut Value) {
    let items = || items(range, "/spec/limits").iter().filter(|item| text(item, "/type") == "Container");
    let collect = |part: &str| -> BTreeMap<String, Value> {
        items().flat_map(|item| entries(item, part)).map(|(name, amount)| (name.into(), amount.clone())).collect()
    };
    let requests = collect("/defaultRequest");
    let limits = collect("/default");
    let mut summary = Vec::new();

    for (list, label) in LISTS.iter().zip(["container", "init container"]) {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten() {
            let name = text(container, "/name").to_owned();
            for (part, what, amounts) in [("requests", "request", &requests), ("limits", "limit", &limits)] {
                let filled = fill_in(container, part, amounts);
                if !filled.is_empty() {
                    summary.push(format!("{} {what} for {label} {name}", filled.join(", ")));
                }
            }
        }
    }

    if !summary.is_empty()
        && let Some(annotations) = child(&mut pod["metadata"], "annotations")
    {
        annotations.insert(ANNOTATION, format!("LimitRanger plugin set: {}", summary.join("; ")).into());
    }
}

/// Adds the missing amounts and returns their resource names.
fn fill_in(container: &mut Value, part: &str, amounts: &BTreeMap<String, Value>) -> Vec<String> {
    let is_unset = |name: &&String| {
        container.pointer(&format!("/resources/{part}")).and_then(|resources| resources.get(*name)).is_none()
    };
    let names: Vec<String> = amounts.keys().filter(is_unset).cloned().collect();
    if names.is_empty() {
        return names;
    }

    child(container, "resources");
    if let Some(resources) = child(&mut container["resources"], part) {
        names.iter().for_each(|name| _ = resources.insert(name.clone(), amounts[name].clone()));
    }

    names
}

/// Checks a pod against a range.
///
/// # Errors
/// Returns the violations, as a message for the client.
pub fn check(range: &Value, pod: &Value) -> Result<(), String> {
    let mut violations = Vec::new();
    let spec = pod.get("spec").unwrap_or(&Value::Null);

    for item in items(range, "/spec/limits") {
        match text(item, "/type") {
            "Container" => {
                for container in LISTS.iter().flat_map(|list| items(spec, &format!("/{list}"))) {
                    let amounts_of = |part| named(container, part);
                    check_item(
                        item,
                        &amounts_of("/resources/requests"),
                        &amounts_of("/resources/limits"),
                        &mut violations,
                    );
                }
            }
            "Pod" => check_item(item, &amounts::pod_requests(spec), &amounts::pod_limits(spec), &mut violations),
            _ => {}
        }
    }

    violations_to_result(&violations)
}

fn violations_to_result(violations: &[String]) -> Result<(), String> {
    match violations {
        [] => Ok(()),
        [one] => Err(one.clone()),
        several => Err(format!("[{}]", several.join(", "))),
    }
}

/// Checks a PersistentVolumeClaim's requests against a range.
///
/// # Errors
/// Returns the violations, as a message for the client.
pub fn check_claim(range: &Value, claim: &Value) -> Result<(), String> {
    const KIND: &str = "PersistentVolumeClaim";
    let requests = named(claim, "/spec/resources/requests");
    let mut violations = Vec::new();

    for item in items(range, "/spec/limits").iter().filter(|item| text(item, "/type") == KIND) {
        for (part, label, out_of_range) in [("/min", "minimum", Ordering::Less), ("/max", "maximum", Ordering::Greater)]
        {
            for (name, bound) in named(item, part) {
                let rule = format!("{label} {name} usage per {KIND} is {bound}");
                match requests.get(name) {
                    // The two spaces are upstream's.
                    None => violations.push(format!("{rule}.  No request is specified")),
                    Some(request) if request.cmp(&bound) == out_of_range => {
                        violations.push(format!("{rule}, but request is {request}"))
                    }
                    Some(_) => {}
                }
            }
        }
    }

    violations_to_result(&violations)
}

fn named<'a>(object: &'a Value, pointer: &str) -> Amounts<'a> {
    entries(object, pointer).filter_map(|(name, amount)| Some((name, Quantity::from_json(amount).ok()?))).collect()
}

/// Checks the requests and limits of a container or pod against one item of a range.
fn check_item(item: &Value, requests: &Amounts<'_>, limits: &Amounts<'_>, violations: &mut Vec<String>) {
    let kind = text(item, "/type");
    for (name, minimum) in named(item, "/min") {
        let summary = format!("minimum {name} usage per {kind} is {minimum}");
        match (requests.get(name), limits.get(name)) {
            (None, _) => violations.push(format!("{summary}.  No request is specified")),
            (Some(request), _) if *request < minimum => violations.push(format!("{summary}, but request is {request}")),
            (_, Some(limit)) if *limit < minimum => violations.push(format!("{summary}, but limit is {limit}")),
            _ => {}
        }
    }

    for (name, maximum) in named(item, "/max") {
        let summary = format!("maximum {name} usage per {kind} is {maximum}");
        match (limits.get(name), requests.get(name)) {
            (None, _) => violations.push(format!("{summary}.  No limit is specified")),
            (Some(limit), _) if *limit > maximum => violations.push(format!("{summary}, but limit is {limit}")),
            (_, Some(request)) if *request > maximum => violations.push(format!("{summary}, but request is {request}")),
            _ => {}
        }
    }

    for (name, maximum) in named(item, "/maxLimitRequestRatio") {
        violations.extend(ratio(name, kind, &maximum, requests.get(name), limits.get(name)));
    }
}

// Divide exactly as upstream does, because the digits appear in the message.
/// Returns the violation of `maxLimitRequestRatio` for one resource, if any. A missing or zero amount is one too.
fn ratio(
    name: &str,
    kind: &str,
    maximum: &Quantity,
    request: Option<&Quantity>,
    limit: Option<&Quantity>,
) -> Option<String> {
    let summary = format!("{name} max limit to request ratio per {kind} is {maximum}");
    let (Some(request), Some(limit)) = (request, limit) else {
        let missing = if request.is_none() { "request" } else { "limit" };
        return Some(format!("{summary}, but no {missing} is specified or {missing} is 0"));
    };
    if let Some(missing) = [(request, "request"), (limit, "limit")].iter().find(|(amount, _)| amount.is_zero()) {
        let missing = missing.1;
        return Some(format!("{summary}, but no {missing} is specified or {missing} is 0"));
    }

    let actual = limit.milli_value() as f64 / request.milli_value() as f64;
    (actual * 1000.0 > maximum.milli_value() as f64).then(|| format!("{summary}, but provided ratio is {actual:.6}"))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn pod(requests: Value, limits: Value) -> Value {
        json!({ "metadata": {}, "spec": { "containers": [{ "name": "c", "resources": { "requests": requests, "limits": limits } }] } })
    }

    fn range(item: Value) -> Value {
        json!({ "spec": { "limits": [item] } })
    }

    #[test]
    fn applies_and_records_defaults() {
        let mut is_unset = pod(json!({ "cpu": "1" }), json!({}));
        let item = json!({ "type": "Container", "default": { "cpu": "2", "memory": "2Gi" }, "defaultRequest": { "cpu": "500m", "memory": "1Gi" } });
        fill(&range(item), &mut is_unset);

        let resources = &is_unset["spec"]["containers"][0]["resources"];
        assert_eq!(resources["requests"], json!({ "cpu": "1", "memory": "1Gi" }));
        assert_eq!(resources["limits"], json!({ "cpu": "2", "memory": "2Gi" }));
        let summary = "LimitRanger plugin set: memory request for container c; cpu, memory limit for container c";
        assert_eq!(is_unset["metadata"]["annotations"][ANNOTATION], summary);
    }

    fn assert_rejected(item: Value, pod: &Value, expect: &str) {
        assert_eq!(check(&range(item), pod).err().unwrap_or_default(), expect);
    }

    #[test]
    fn rejects_amounts_out_of_range() {
        let one = pod(json!({ "cpu": "1" }), json!({ "cpu": "2" }));
        let item = |part: &str, amount: &str| json!({ "type": "Container", part: { "cpu": amount } });

        assert_rejected(item("min", "1"), &one, "");
        assert_rejected(item("min", "2"), &one, "minimum cpu usage per Container is 2, but request is 1");
        assert_rejected(item("max", "1500m"), &one, "maximum cpu usage per Container is 1500m, but limit is 2");
        assert_rejected(
            item("maxLimitRequestRatio", "1500m"),
            &one,
            "cpu max limit to request ratio per Container is 1500m, but provided ratio is 2.000000",
        );

        let none = pod(json!({}), json!({}));
        assert_rejected(item("max", "1"), &none, "maximum cpu usage per Container is 1.  No limit is specified");
        let both = json!({ "type": "Pod", "max": { "cpu": "1", "memory": "1Gi" } });
        assert_rejected(
            both,
            &one,
            "[maximum cpu usage per Pod is 1, but limit is 2, maximum memory usage per Pod is 1Gi.  No limit is specified]",
        );
    }

    #[test]
    fn checks_claim_requests() {
        let bounds =
            json!({ "type": "PersistentVolumeClaim", "min": { "storage": "1Gi" }, "max": { "storage": "2Gi" } });
        let check = |requests: Value, expect: &str| {
            let claim = json!({ "spec": { "resources": { "requests": requests } } });
            assert_eq!(check_claim(&range(bounds.clone()), &claim).err().unwrap_or_default(), expect);
        };

        check(json!({ "storage": "2Gi" }), "");
        let less = "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 512Mi";
        check(json!({ "storage": "512Mi" }), less);
        let more = "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi";
        check(json!({ "storage": "3Gi" }), more);
        let least = "minimum storage usage per PersistentVolumeClaim is 1Gi.  No request is specified";
        let most = "maximum storage usage per PersistentVolumeClaim is 2Gi.  No request is specified";
        check(json!({}), &format!("[{least}, {most}]"));
    }
}
