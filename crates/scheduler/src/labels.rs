//! Labels, ready to be looked up. Main type: [`Labels`].

use std::collections::BTreeMap;

/// Labels, sorted by key.
pub type Labels = Vec<(String, String)>;

/// The value of a label. There are few, and most keys differ in length: going through them is quicker than a search by order.
pub(crate) fn label<'a>(labels: &'a Labels, key: &str) -> Option<&'a str> {
    labels.iter().find(|(own, _)| own == key).map(|(_, value)| value.as_str())
}

/// The labels of an object.
pub(crate) fn sorted(labels: BTreeMap<String, String>) -> Labels {
    labels.into_iter().collect()
}
