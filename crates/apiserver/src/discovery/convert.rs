//! Converts the legacy discovery documents of extension servers to the aggregated format.

use api::kinds::read::{is_true, text};
use api_json::{Value, json};

/// Converts the entries of an `APIResourceList`, nesting subresources under their resource.
pub(super) fn resources(group: &str, version: &str, entries: &[Value]) -> Vec<Value> {
    let (subresources, main_entries): (Vec<&Value>, Vec<&Value>) =
        entries.iter().partition(|entry| text(entry, "/name").contains('/'));
    main_entries.into_iter().map(|entry| resource(group, version, entry, &subresources)).collect()
}

/// Converts the entry `main`, and nests those of `parts` that are its subresources.
fn resource(group: &str, version: &str, main: &Value, parts: &[&Value]) -> Value {
    let name = text(main, "/name");
    let mut entry = json!({
        "resource": name, "responseKind": kind(group, version, main), "singularResource": text(main, "/singularName"),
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
        .map(|(name, part)| {
            let response_kind = kind(group, version, part);
            json!({ "subresource": name, "responseKind": response_kind, "verbs": part["verbs"] })
        })
        .collect();
    if !subresources.is_empty() {
        entry["subresources"] = subresources.into();
    }
    entry
}

/// Returns the `responseKind` of an entry. Its group and version default to those of the list.
fn kind(group: &str, version: &str, entry: &Value) -> Value {
    let or = |given: &str, fallback: &str| if given.is_empty() { fallback.to_owned() } else { given.to_owned() };
    let group = or(text(entry, "/group"), group);
    let version = or(text(entry, "/version"), version);
    json!({ "group": group, "version": version, "kind": text(entry, "/kind") })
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
