//! Conversion between the two Event versions, which differ only in field names.

use api_json::Value;

/// Field names in core v1 and in events.k8s.io/v1, where they differ.
const RENAMED: &[(&str, &str)] = &[
    ("count", "deprecatedCount"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("source", "deprecatedSource"),
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
];

/// Converts an events.k8s.io/v1 Event to core v1.
pub(super) fn to_core(event: &mut Value) {
    rename(event, RENAMED.iter().map(|(core, new)| (*new, *core)));
}

/// Converts a core v1 Event to events.k8s.io/v1.
pub(super) fn from_core(event: &mut Value) {
    rename(event, RENAMED.iter().copied());
}

fn rename<'a>(event: &mut Value, pairs: impl Iterator<Item = (&'a str, &'a str)>) {
    let Some(fields) = event.as_object_mut() else { return };
    for (from, to) in pairs {
        if let Some(value) = fields.remove(from) {
            fields.insert(to, value);
        }
    }
}
