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
    let results: Vec<Value> = chosen.iter().enumerate().map(|(at, one)| result(claim, one, at)).collect();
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

fn result(claim: &Claim, chosen: &Chosen<'_>, at: usize) -> Value {
    let Chosen { subrequest, offer, consumed, .. } = chosen;
    let (spec, device) = (&offer.slice.spec, offer.device);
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
        set("shareID", share_id(claim, at).into());
        let written = |(name, amount): (&String, &api::quantity::Quantity)| {
            (device.capacity[name].written.clone(), Value::from(amount.to_string()))
        };
        if !consumed.is_empty() {
            set("consumedCapacity", consumed.iter().map(written).collect::<Map>().into());
        }
    }
    if !device.binding_conditions.is_empty() {
        set("bindingConditions", device.binding_conditions.clone().into());
        set("bindingFailureConditions", device.binding_failure_conditions.clone().into());
    }
    result
}

/// Returns the ID of a device share. It is deterministic, so the same decision gives the same result.
fn share_id(claim: &Claim, at: usize) -> String {
    let (uid, version) = (meta::uid(&claim.object), format!("{}/{at}", meta::resource_version(&claim.object)));
    let (high, low) = (mix(uid, &version), mix(&version, uid));
    // UUID version 8 is for custom IDs.
    let (first, second, third) = (high >> 32, high >> 16 & 0xffff, high & 0xfff);
    let (fourth, fifth) = (low >> 48 & 0x3fff | 0x8000, low & 0xffff_ffff_ffff);
    format!("{first:08x}-{second:04x}-8{third:03x}-{fourth:04x}-{fifth:012x}")
}

/// Returns the driver configuration: each class's once, then the claim's own.
fn config(claim: &Claim, chosen: &[&Chosen<'_>], classes: &HashMap<String, Class>) -> Vec<Value> {
    let mut subrequests: Vec<&SubRequest> = chosen.iter().map(|one| one.subrequest).collect();
    subrequests.dedup_by_key(|subrequest| subrequest.name.as_str());
    let mut by_class: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    subrequests.iter().for_each(|subrequest| by_class.entry(&subrequest.class).or_default().push(&subrequest.name));
    // An empty list means all requests.
    let entry = |source: &str, config: &Value, requests: Value| {
        let mut entry = config.clone();
        entry["source"] = source.into();
        if requests.as_array().is_some_and(|all| !all.is_empty()) {
            entry["requests"] = requests;
        }
        entry
    };
    let mut all = Vec::new();
    for subrequest in &subrequests {
        if let Some(requests) = by_class.remove(subrequest.class.as_str())
            && let Some(class) = classes.get(&subrequest.class)
        {
            all.extend(class.spec.config.iter().map(|one| entry("FromClass", one, json!(requests))));
        }
    }
    for one in &claim.config {
        let names: Vec<String> =
            one.get("requests").and_then(|names| api_json::from_value(names.clone()).ok()).unwrap_or_default();
        if names.is_empty() || subrequests.iter().any(|subrequest| subrequest.is_named(&names)) {
            all.push(entry("FromClaim", one, json!(names)));
        }
    }
    all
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
        for field in ["matchExpressions", "matchFields"] {
            let requirements = selector["nodeSelectorTerms"][0][field].as_array().into_iter().flatten();
            for one in requirements {
                let existing = term.entry(field).or_insert_with(|| json!([]));
                if let Some(existing) = existing.as_array_mut().filter(|existing| !existing.contains(one)) {
                    existing.push(one.clone());
                }
            }
        }
    }
    (!term.is_empty()).then(|| json!({ "nodeSelectorTerms": [term] }))
}
