//! Builds a claim's `status.allocation` from the selected devices.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/resource-claim-v1/>.

use std::collections::{BTreeMap, HashMap};

use api::meta;
use api_json::{Map, Value, json};

use super::Class;
use super::claim::{Claim, SubRequest};
use super::search::Chosen;
use super::slice::NodeAccess;
use crate::node::Node;
use crate::place::mix;

/// Returns `status.allocation` for the devices selected on a node. The writer adds the timestamp.
pub(super) fn allocation(
    claim: &Claim,
    chosen: &[&Chosen<'_>],
    classes: &HashMap<String, Class>,
    node: &Node,
) -> Value {
    let results: Vec<Value> = chosen.iter().enumerate().map(|(index, device)| result(claim, device, index)).collect();
    let mut devices = json!({ "results": results });
    let config = config(claim, chosen, classes);
    if !config.is_empty() {
        devices["config"] = config.into();
    }

    let mut allocation = json!({ "devices": devices });
    if let Some(selector) = selector(chosen, node) {
        allocation["nodeSelector"] = selector;
    }
    allocation
}

/// Returns the entry of `status.allocation.devices.results` for one chosen device.
fn result(claim: &Claim, chosen: &Chosen<'_>, index: usize) -> Value {
    let Chosen { subrequest, offer, consumed, .. } = chosen;
    let spec = &offer.slice.spec;
    let device = offer.device;
    let mut result =
        json!({ "request": subrequest.name, "driver": spec.driver, "pool": spec.pool.name, "device": device.name });

    let mut set = |field: &str, value: Value| result[field] = value;
    if subrequest.admin_access {
        set("adminAccess", true.into());
    }
    if !subrequest.tolerations.is_empty() {
        set("tolerations", subrequest.tolerations.clone().into());
    }

    if device.allow_multiple_allocations {
        set("shareID", share_id(claim, index).into());
        let entry = |(name, amount): (&String, &api::quantity::Quantity)| {
            (device.capacity[name].published_name.clone(), Value::from(amount.to_string()))
        };
        if !consumed.is_empty() {
            set("consumedCapacity", consumed.iter().map(entry).collect::<Map>().into());
        }
    }

    if !device.binding_conditions.is_empty() {
        set("bindingConditions", device.binding_conditions.clone().into());
        set("bindingFailureConditions", device.binding_failure_conditions.clone().into());
    }
    result
}

/// Returns the ID of a device share. It is deterministic, so the same decision gives the same result.
fn share_id(claim: &Claim, index: usize) -> String {
    let uid = meta::uid(&claim.object);
    let version = format!("{}/{index}", meta::resource_version(&claim.object));
    let high = mix(uid, &version);
    let low = mix(&version, uid);

    // The five groups of a UUID of version 8, which is for custom IDs. The fourth starts with the variant bits.
    let first = high >> 32;
    let second = (high >> 16) & 0xffff;
    let third = high & 0xfff;
    let fourth = ((low >> 48) & 0x3fff) | 0x8000;
    let fifth = low & 0xffff_ffff_ffff;
    format!("{first:08x}-{second:04x}-8{third:03x}-{fourth:04x}-{fifth:012x}")
}

/// Returns the driver configuration: each class's once, then the claim's own.
fn config(claim: &Claim, chosen: &[&Chosen<'_>], classes: &HashMap<String, Class>) -> Vec<Value> {
    let mut subrequests: Vec<&SubRequest> = chosen.iter().map(|device| device.subrequest).collect();
    subrequests.dedup_by_key(|subrequest| subrequest.name.as_str());

    let mut by_class: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for subrequest in &subrequests {
        by_class.entry(&subrequest.class).or_default().push(&subrequest.name);
    }

    // An empty list means all requests.
    let entry = |source: &str, config: &Value, requests: Value| {
        let mut entry = config.clone();
        entry["source"] = source.into();
        if requests.as_array().is_some_and(|names| !names.is_empty()) {
            entry["requests"] = requests;
        }
        entry
    };

    let mut entries = Vec::new();
    for subrequest in &subrequests {
        if let Some(requests) = by_class.remove(subrequest.class.as_str())
            && let Some(class) = classes.get(&subrequest.class)
        {
            entries.extend(class.spec.config.iter().map(|config| entry("FromClass", config, json!(requests))));
        }
    }

    for config in &claim.config {
        let names: Vec<String> =
            config.get("requests").and_then(|names| api_json::from_value(names.clone()).ok()).unwrap_or_default();
        if names.is_empty() || subrequests.iter().any(|subrequest| subrequest.is_named(&names)) {
            entries.push(entry("FromClaim", config, json!(names)));
        }
    }
    entries
}

/// Returns a selector for the nodes that can access all the devices, or `None` if all nodes can.
fn selector(chosen: &[&Chosen<'_>], node: &Node) -> Option<Value> {
    let mut term: Map = Map::new();
    for Chosen { offer, .. } in chosen {
        let access = offer.slice.access_of(offer.device);
        // Alternative terms cannot be merged into one, so such a device is tied to the chosen node too.
        let has_alternatives = matches!(&access, NodeAccess::Selected(terms, _) if terms.len() > 1);
        if offer.device.binds_to_node || has_alternatives || matches!(access, NodeAccess::Node(_)) {
            let name = json!([{ "key": "metadata.name", "operator": "In", "values": [node.name] }]);
            return Some(json!({ "nodeSelectorTerms": [{ "matchFields": name }] }));
        }

        let NodeAccess::Selected(_, selector) = access else { continue };
        add_requirements(&mut term, &selector["nodeSelectorTerms"][0]);
    }

    (!term.is_empty()).then(|| json!({ "nodeSelectorTerms": [term] }))
}

/// Adds the requirements of the node selector term `other` that `term` lacks.
fn add_requirements(term: &mut Map, other: &Value) {
    for field in ["matchExpressions", "matchFields"] {
        for requirement in other[field].as_array().into_iter().flatten() {
            if let Some(existing) = term.entry(field).or_insert_with(|| json!([])).as_array_mut()
                && !existing.contains(requirement)
            {
                existing.push(requirement.clone());
            }
        }
    }
}
