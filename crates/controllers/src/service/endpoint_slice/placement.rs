//! Assigns endpoints to slices with as few writes as possible. Existing endpoints stay in their slices.

use std::collections::BTreeMap;

use api::meta;
use api_json::{Map, Value, json};
use api_views::EndpointSlice;

/// The maximum number of endpoints per slice. This is upstream's default; the API allows 1000.
const MAX_ENDPOINTS: usize = 100;

/// Endpoints keyed by their ports as JSON, then by pod UID.
pub(super) type DesiredEndpoints = BTreeMap<String, BTreeMap<String, Value>>;

/// The changes to the slices of one IP family.
#[derive(Debug, Default)]
pub(super) struct SliceChanges {
    /// Slices to create.
    pub(super) creates: Vec<Content>,
    /// Existing slices with their new content.
    pub(super) updates: Vec<Value>,
    /// Existing slices that are now empty.
    pub(super) deletes: Vec<EndpointSlice>,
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

/// Distributes the desired endpoints of one IP family over existing and new slices.
pub(super) fn distribute(desired: DesiredEndpoints, slices: Vec<EndpointSlice>, labels: &Map) -> SliceChanges {
    let mut changes = SliceChanges::default();
    let mut by_ports: BTreeMap<String, Vec<EndpointSlice>> = BTreeMap::new();
    for slice in slices {
        let ports = json!(slice.ports());
        by_ports.entry(ports.to_string()).or_default().push(slice);
    }

    let mut remaining_slices = 0;
    for (ports, group) in desired {
        let slices = by_ports.remove(&ports).unwrap_or_default();
        remaining_slices += slices.len();
        distribute_group(&ports, group, slices, labels, &mut changes);
    }
    remaining_slices -= changes.deletes.len();
    changes.deletes.extend(by_ports.into_values().flatten());

    if remaining_slices == 0 && changes.creates.is_empty() {
        // A Service without endpoints has one empty slice.
        changes.creates.push(Content { endpoints: Vec::new(), ports: None });
    }

    reuse(&mut changes, labels);
    changes
}

/// An existing slice with the endpoints that remain in it.
struct ExistingSlice {
    slice: EndpointSlice,
    endpoints: Vec<Value>,
    changed: bool,
}

/// Distributes the endpoints that have the same `ports` over the slices with those ports, and adds the writes to
/// `changes`.
fn distribute_group(
    ports: &str,
    mut desired: BTreeMap<String, Value>,
    slices: Vec<EndpointSlice>,
    labels: &Map,
    changes: &mut SliceChanges,
) {
    let mut existing: Vec<ExistingSlice> = slices.into_iter().map(|slice| keep(slice, &mut desired, labels)).collect();
    let mut rest: Vec<Value> = desired.into_values().collect();

    // Slices that must be written anyway take new endpoints first.
    for slice in existing.iter_mut().filter(|slice| slice.changed && !slice.endpoints.is_empty()) {
        fill(slice, &mut rest);
    }

    // The rest goes into the fullest slice that can take all of it, or else into new slices.
    if !rest.is_empty() {
        let free = |slice: &ExistingSlice| MAX_ENDPOINTS.saturating_sub(slice.endpoints.len());
        let fitting = existing.iter_mut().filter(|slice| free(slice) >= rest.len());
        if let Some(slice) = fitting.min_by_key(|slice| free(slice)) {
            fill(slice, &mut rest);
        }
    }

    while !rest.is_empty() {
        let endpoints = rest.drain(..rest.len().min(MAX_ENDPOINTS)).collect();
        changes.creates.push(Content { endpoints, ports: Some(ports.to_owned()) });
    }

    for ExistingSlice { slice, endpoints, changed } in existing {
        if endpoints.is_empty() {
            changes.deletes.push(slice);
        } else if changed {
            changes.updates.push(updated(&slice, endpoints, labels));
        }
    }
}

/// Returns the slice with the desired endpoints that it already has, and removes those from `desired`.
fn keep(slice: EndpointSlice, desired: &mut BTreeMap<String, Value>, labels: &Map) -> ExistingSlice {
    let stored = slice.endpoints();
    let endpoints: Vec<Value> =
        stored.iter().filter_map(|endpoint| desired.remove(endpoint.target_ref().uid())).collect();
    let changed = endpoints != stored || !has_labels(&slice, labels);
    ExistingSlice { endpoints, changed, slice }
}

fn fill(slice: &mut ExistingSlice, rest: &mut Vec<Value>) {
    let free = MAX_ENDPOINTS.saturating_sub(slice.endpoints.len()).min(rest.len());
    slice.endpoints.extend(rest.drain(..free));
    slice.changed |= free > 0;
}

fn has_labels(slice: &EndpointSlice, labels: &Map) -> bool {
    slice.metadata().labels() == labels
}

fn updated(slice: &EndpointSlice, endpoints: Vec<Value>, labels: &Map) -> Value {
    let mut slice = slice.to_value();
    meta::set(&mut slice, "labels", Some(labels.clone().into()));
    slice["endpoints"] = endpoints.into();
    slice
}

/// Turns pairs of a deletion and a creation into updates.
fn reuse(changes: &mut SliceChanges, labels: &Map) {
    let pairs = changes.creates.len().min(changes.deletes.len());
    let slices = changes.deletes.split_off(changes.deletes.len() - pairs);
    let contents = changes.creates.split_off(changes.creates.len() - pairs);

    for (slice, content) in slices.into_iter().zip(contents) {
        let mut object = updated(&slice, Vec::new(), labels);
        content.write(&mut object);

        // The empty placeholder slice is deleted and created in every plan. Without this check it would be rewritten
        // each time.
        let same = |field: &str| {
            let value = |object: &Value| object.get(field).filter(|value| !is_null_or_empty(value)).cloned();
            value(&object) == value(slice.as_value())
        };
        if !(same("endpoints") && same("ports") && has_labels(&slice, labels)) {
            changes.updates.push(object);
        }
    }
}

fn is_null_or_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}
