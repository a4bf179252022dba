//! A compact representation of labels.

use std::collections::BTreeMap;

/// Labels, sorted by key.
pub type Labels = Vec<(String, String)>;

/// Returns a label's value. A linear scan beats a binary search, because there are few labels and most keys differ in
/// length.
pub(crate) fn label<'a>(labels: &'a Labels, key: &str) -> Option<&'a str> {
    labels.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
}

pub(crate) fn sorted(labels: BTreeMap<String, String>) -> Labels {
    labels.into_iter().collect()
}
