//! Assigns endpoints to slices with as few writes as possible. Existing endpoints stay in their slices.

use std::collections::BTreeMap;

use api::{
    kinds::read::{items, text},
    meta,
};
use serde_json::{Map, Value, json};

use crate::view::Object;

/// The maximum number of endpoints per slice. This is upstream's default; the API allows 1000.
const MAX_ENDPOINTS: usize = 100;

/// Endpoints keyed by their ports as JSON, then by pod UID.
pub(super) type Wanted = BTreeMap<String, BTreeMap<String, Value>>;

/// The changes to the slices of one IP family.
#[derive(Debug, Default)]
pub(super) struct Placed {
    /// Slices to create.
    pub(super) creates: Vec<Content>,
    /// Existing slices with their new content.
    pub(super) updates: Vec<Value>,
    /// Existing slices that are now empty.
    pub(super) deletes: Vec<Object>,
}

/// A slice's endpoints and ports.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
    endpoints: Vec<Value>,
    /// The ports as JSON, or `None` for the empty placeholder slice.
    ports: Option<String>,
}

impl Content {
    /// Writes the content into a slice.
    pub(super) fn write(self, slice: &mut Value) {
        slice["endpoints"] = self.endpoints.into();
        slice["ports"] = self.ports.and_then(|ports| serde_json::from_str(&ports).ok()).unwrap_or(Value::Null);
    }
}

/// Returns the slice's IP family.
pub(super) fn address_type(slice: &Value) -> &str {
    text(slice, "/addressType")
}

/// Distributes the desired endpoints of one IP family over existing and new slices.
pub(super) fn place(wanted: Wanted, slices: Vec<Object>, labels: &Map<String, Value>) -> Placed {
    let mut placed = Placed::default();
    let mut by_ports: BTreeMap<String, Vec<Object>> = BTreeMap::new();
    for slice in slices {
        let ports = slice.get("ports").filter(|ports| !ports.is_null()).cloned().unwrap_or_else(|| json!([]));
        by_ports.entry(ports.to_string()).or_default().push(slice);
    }
    let mut kept = 0;
    for (ports, group) in wanted {
        let own = by_ports.remove(&ports).unwrap_or_default();
        kept += own.len();
        place_group(&ports, group, own, labels, &mut placed);
    }
    kept -= placed.deletes.len();
    placed.deletes.extend(by_ports.into_values().flatten());
    if kept == 0 && placed.creates.is_empty() {
        // A Service without endpoints has one empty slice.
        placed.creates.push(Content { endpoints: Vec::new(), ports: None });
    }
    reuse(&mut placed, labels);
    placed
}

/// An existing slice with the endpoints that remain in it.
struct Kept {
    slice: Object,
    endpoints: Vec<Value>,
    changed: bool,
}

fn place_group(
    ports: &str,
    mut wanted: BTreeMap<String, Value>,
    slices: Vec<Object>,
    labels: &Map<String, Value>,
    placed: &mut Placed,
) {
    let mut kept: Vec<Kept> = slices.into_iter().map(|slice| keep(slice, &mut wanted, labels)).collect();
    let mut rest: Vec<Value> = wanted.into_values().collect();
    for slice in kept.iter_mut().filter(|slice| slice.changed && !slice.endpoints.is_empty()) {
        fill(slice, &mut rest);
    }
    if !rest.is_empty() {
        let room = |slice: &Kept| MAX_ENDPOINTS.saturating_sub(slice.endpoints.len());
        let fitting = kept.iter_mut().filter(|slice| room(slice) >= rest.len());
        if let Some(slice) = fitting.min_by_key(|slice| room(slice)) {
            fill(slice, &mut rest);
        }
    }
    while !rest.is_empty() {
        let endpoints = rest.drain(..rest.len().min(MAX_ENDPOINTS)).collect();
        placed.creates.push(Content { endpoints, ports: Some(ports.to_owned()) });
    }
    for Kept { slice, endpoints, changed } in kept {
        match (endpoints.is_empty(), changed) {
            (true, _) => placed.deletes.push(slice),
            (false, true) => placed.updates.push(updated(&slice, endpoints, labels)),
            (false, false) => {}
        }
    }
}

/// Removes the endpoints that are already in this slice from the desired set.
fn keep(slice: Object, wanted: &mut BTreeMap<String, Value>, labels: &Map<String, Value>) -> Kept {
    let own = items(&slice, "/endpoints");
    let endpoints: Vec<Value> = own.iter().filter_map(|one| wanted.remove(text(one, "/targetRef/uid"))).collect();
    let changed = endpoints != own || !has_labels(&slice, labels);
    Kept { endpoints, changed, slice }
}

fn fill(slice: &mut Kept, rest: &mut Vec<Value>) {
    let room = MAX_ENDPOINTS.saturating_sub(slice.endpoints.len()).min(rest.len());
    slice.endpoints.extend(rest.drain(..room));
    slice.changed |= room > 0;
}

fn has_labels(slice: &Value, labels: &Map<String, Value>) -> bool {
    slice.pointer("/metadata/labels").and_then(Value::as_object) == Some(labels)
}

fn updated(slice: &Value, endpoints: Vec<Value>, labels: &Map<String, Value>) -> Value {
    let mut slice = slice.clone();
    meta::set(&mut slice, "labels", Some(labels.clone().into()));
    slice["endpoints"] = endpoints.into();
    slice
}

/// Turns pairs of a deletion and a creation into updates.
fn reuse(placed: &mut Placed, labels: &Map<String, Value>) {
    let both = placed.creates.len().min(placed.deletes.len());
    let slices = placed.deletes.split_off(placed.deletes.len() - both);
    let contents = placed.creates.split_off(placed.creates.len() - both);
    for (slice, content) in slices.into_iter().zip(contents) {
        let mut object = updated(&slice, Vec::new(), labels);
        content.write(&mut object);
        let same = |field: &str| {
            let value = |object: &Value| object.get(field).filter(|value| !is_nothing(value)).cloned();
            value(&object) == value(&slice)
        };
        if !(same("endpoints") && same("ports") && has_labels(&slice, labels)) {
            placed.updates.push(object);
        }
    }
}

fn is_nothing(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}
