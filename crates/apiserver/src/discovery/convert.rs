//! Converts the legacy discovery documents of extension servers to the aggregated format.

use api::kinds::read::{is_true, text};
use api_json::{Value, json};

/// Converts the entries of an `APIResourceList`, nesting subresources under their resource.
pub(super) fn resources(group: &str, version: &str, all: &[Value]) -> Vec<Value> {
    let (parts, whole): (Vec<&Value>, Vec<&Value>) = all.iter().partition(|one| text(one, "/name").contains('/'));
    whole.into_iter().map(|one| resource((group, version), one, &parts)).collect()
}

fn resource(of: (&str, &str), main: &Value, parts: &[&Value]) -> Value {
    let name = text(main, "/name");
    let mut entry = json!({
        "resource": name, "responseKind": kind(of, main), "singularResource": text(main, "/singularName"),
        "scope": if is_true(main, "/namespaced") { "Namespaced" } else { "Cluster" }, "verbs": main["verbs"],
    });
    for list in ["shortNames", "categories"] {
        if let Some(names) = main.get(list) {
            entry[list] = names.clone();
        }
    }

    let subresources =
        parts.iter().filter_map(|part| Some((text(part, "/name").strip_prefix(name)?.strip_prefix('/')?, part)));
    let subresources: Vec<Value> = subresources
        .map(|(name, part)| json!({ "subresource": name, "responseKind": kind(of, part), "verbs": part["verbs"] }))
        .collect();
    if !subresources.is_empty() {
        entry["subresources"] = subresources.into();
    }
    entry
}

fn kind((group, version): (&str, &str), one: &Value) -> Value {
    let or = |given: &str, fallback: &str| if given.is_empty() { fallback.to_owned() } else { given.to_owned() };
    let of = (or(text(one, "/group"), group), or(text(one, "/version"), version));
    json!({ "group": of.0, "version": of.1, "kind": text(one, "/kind") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nests_subresources_under_resource() {
        let list = [
            json!({ "name": "pods", "singularName": "", "namespaced": true, "kind": "PodMetrics", "verbs": ["get"] }),
            json!({ "name": "pods/status", "kind": "PodMetrics", "verbs": ["update"] }),
            json!({ "name": "podsets", "kind": "PodSet", "verbs": ["get"] }),
        ];
        let entry = resources("metrics.k8s.io", "v1beta1", &list);
        assert_eq!(entry.len(), 2);
        assert_eq!(entry[0]["subresources"][0]["subresource"], "status");
        assert_eq!(entry[0]["responseKind"]["group"], "metrics.k8s.io");
        assert!(entry[1].get("subresources").is_none());
    }
}
