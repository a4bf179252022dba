//! Finds the objects that a field selector matches, without reading all those of their kind.

use std::collections::BTreeMap;
use std::sync::Arc;

use store::{Key, Record, View};

/// Selects the objects of one kind by one selectable field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FieldQuery {
    /// The kind's key prefix.
    pub(super) prefix: Key,
    pub(super) field: &'static str,
    pub(super) value: &'static str,
}

/// The records that match one query.
#[derive(Debug)]
pub(crate) struct FieldIndex {
    query: FieldQuery,
    /// The view that the index reflects.
    view: View,
    records: BTreeMap<Key, Arc<Record>>,
}

impl FieldIndex {
    pub(super) fn new(query: &FieldQuery, view: &View) -> Self {
        let mut index = Self { query: query.clone(), view: view.clone(), records: BTreeMap::new() };
        for record in view.range(&query.prefix, None) {
            index.insert(record);
        }
        index
    }

    /// Returns the matches in key order. The cost follows the changes since the last call's view, which may be newer.
    pub(super) fn matches(&mut self, view: &View) -> Vec<Arc<Record>> {
        let before = std::mem::replace(&mut self.view, view.clone());
        for (old, new) in view.changes(&before) {
            if let Some(old) = old {
                self.records.remove(&old.key);
            }
            if let Some(new) = new {
                self.insert(new);
            }
        }

        self.records.values().cloned().collect()
    }

    fn insert(&mut self, record: &Arc<Record>) {
        let query = &self.query;
        if !record.key.starts_with(&*query.prefix) {
            return;
        }

        if record.fields.iter().any(|(field, value)| **field == *query.field && **value == *query.value) {
            self.records.insert(record.key.clone(), record.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::namespace::NAMESPACE;
    use api::kinds::pod::POD;
    use api_json::json;
    use apiserver::object;
    use node_base::handles::request_id;
    use store::memory::MemoryStorage;
    use store::{Command, Op};

    use super::*;

    #[test]
    fn follows_views_in_both_directions() {
        let storage = MemoryStorage::default();
        let write = |ops: Vec<Op>| {
            storage.apply(&Command { request: request_id(), guards: Vec::new(), ops });
            storage.view()
        };
        let put = |kind, name: &str, phase: &str| {
            let object = json!({ "metadata": { "name": name }, "status": { "phase": phase } });
            object::put(kind, object::key(kind, "n", name), &object)
        };
        let first = write(vec![put(&POD, "a", "Failed"), put(&POD, "b", "Running"), put(&POD, "c", "Failed")]);
        let removal = Op::Delete(object::key(&POD, "n", "a"));
        let second = write(vec![removal, put(&POD, "b", "Failed"), put(&NAMESPACE, "d", "Failed")]);
        let query = FieldQuery { prefix: object::prefix(&POD, ""), field: "status.phase", value: "Failed" };
        let mut index = FieldIndex::new(&query, &first);
        for (view, expected) in [(&first, "ac"), (&second, "bc"), (&first, "ac")] {
            let found = index.matches(view);
            assert_eq!(found.iter().map(|record| object::name_of(&record.key)).collect::<String>(), expected);
        }
    }
}
