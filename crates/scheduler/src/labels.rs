//! A compact representation of labels.

use api_json::{Map, Value};

/// Labels, sorted by key.
pub type Labels = Vec<(String, String)>;

/// Returns a label's value. A linear scan beats a binary search, because there are few labels and most keys differ in
/// length.
pub(crate) fn label<'a>(labels: &'a Labels, key: &str) -> Option<&'a str> {
    labels.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
}

/// Copies a map of labels, which is already sorted by key.
pub(crate) fn labels_of(map: &Map) -> Labels {
    map.iter().filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Iterates over a list of strings, such as label keys or values.
pub(crate) fn strings(list: &[Value]) -> impl Iterator<Item = &str> {
    list.iter().filter_map(Value::as_str)
}

/// Copies a list of strings into a collection.
pub(crate) fn owned_strings<C: FromIterator<String>>(list: &[Value]) -> C {
    strings(list).map(str::to_owned).collect()
}
