//! Warnings about a valid CRD.

use std::collections::BTreeSet;

use api_json::Value;

use crate::custom::formats;
use crate::kinds::read::{entries, items, text};

/// Warns about each format that has no effect.
pub(crate) fn of(definition: &Value) -> Vec<String> {
    unrecognized_formats(definition).into_iter().map(|format| format!("unrecognized format {format:?}")).collect()
}

/// Returns whether an update introduces such a format.
pub(crate) fn has_new(new: &Value, old: &Value) -> bool {
    !unrecognized_formats(new).is_subset(&unrecognized_formats(old))
}

fn unrecognized_formats(definition: &Value) -> BTreeSet<&str> {
    let roots = items(definition, "/spec/versions").iter().map(|version| &version["schema"]["openAPIV3Schema"]);
    let mut pending = Vec::from_iter(roots);
    let mut found = BTreeSet::new();

    while let Some(schema) = pending.pop() {
        let format = text(schema, "/format");
        if !format.is_empty() && !formats::is_recognized(format, text(schema, "/type")) {
            found.insert(format);
        }

        pending.extend(entries(schema, "/properties").map(|(_, property)| property));
        pending.extend(["items", "additionalProperties", "not"].iter().filter_map(|field| schema.get(field)));
        pending.extend(["/allOf", "/anyOf", "/oneOf"].iter().flat_map(|field| items(schema, field)));
    }

    found
}
