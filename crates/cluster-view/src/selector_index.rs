//! Finds the Services or budgets that may select a pod, without reading all those in its namespace.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::workload::selector;
use apiserver::object;
use store::{Key, Record, View};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Bucket {
    /// The key prefix of the namespace's objects.
    namespace: Key,
    /// A label that the objects' selectors require, or `None` if they require no particular label.
    label: Option<(Arc<str>, Arc<str>)>,
}

/// The objects of one kind, each filed under one label that its `spec.selector` requires.
#[derive(Debug)]
pub(crate) struct SelectorIndex {
    prefix: Key,
    /// The view that the index reflects.
    view: View,
    buckets: HashMap<Bucket, BTreeSet<Key>>,
    bucket_of: HashMap<Key, Bucket>,
}

impl SelectorIndex {
    pub(super) fn new(kind: &Kind, view: &View) -> Self {
        let prefix = object::prefix(kind, "");
        let mut index =
            Self { prefix: prefix.clone(), view: view.clone(), buckets: HashMap::new(), bucket_of: HashMap::new() };

        for record in view.range(&prefix, None) {
            index.insert(record);
        }
        index
    }

    /// Catches up with a view, unless the index is already newer. The cost follows the changes in between.
    pub(super) fn advance(&mut self, view: &View) {
        if view.revision() <= self.view.revision() {
            return;
        }

        let before = std::mem::replace(&mut self.view, view.clone());
        for (old, new) in view.changes(&before) {
            if let Some(old) = old
                && old.key.starts_with(&*self.prefix)
            {
                self.remove(&old.key);
            }
            if let Some(new) = new
                && new.key.starts_with(&*self.prefix)
            {
                self.insert(new);
            }
        }
    }

    /// Returns, in key order, the objects under a namespace's prefix that may select something with these labels.
    pub(super) fn candidates<'a>(
        &self,
        namespace: &Key,
        labels: impl Iterator<Item = &'a (Arc<str>, Arc<str>)>,
    ) -> Vec<Arc<Record>> {
        let mut keys = BTreeSet::new();
        for label in labels.cloned().map(Some).chain([None]) {
            if let Some(bucket) = self.buckets.get(&Bucket { namespace: namespace.clone(), label }) {
                keys.extend(bucket);
            }
        }

        keys.into_iter().filter_map(|key| self.view.get(key).cloned()).collect()
    }

    /// Files an object under its least used label, so that a label that all selectors share makes no large bucket.
    fn insert(&mut self, record: &Record) {
        let object = object::decode(record);
        if object["spec"]["selector"].is_null() {
            return;
        }

        let namespace: Key = record.key.strip_suffix(object::name_of(&record.key)).unwrap_or_default().into();
        let selector = selector(&object);
        let labels = selector.required_labels().into_iter();
        let buckets = labels
            .map(|(name, value)| Bucket { namespace: namespace.clone(), label: Some((name.into(), value.into())) });
        let smallest = buckets.min_by_key(|bucket| self.buckets.get(bucket).map_or(0, BTreeSet::len));
        let bucket = smallest.unwrap_or(Bucket { namespace, label: None });

        self.buckets.entry(bucket.clone()).or_default().insert(record.key.clone());
        self.bucket_of.insert(record.key.clone(), bucket);
    }

    fn remove(&mut self, key: &Key) {
        let Some(bucket) = self.bucket_of.remove(key) else { return };
        let Some(keys) = self.buckets.get_mut(&bucket) else { return };

        keys.remove(key);
        if keys.is_empty() {
            self.buckets.remove(&bucket);
        }
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::pod_disruption_budget::POD_DISRUPTION_BUDGET as BUDGET;
    use api::kinds::service::SERVICE;
    use api_json::{Value, json};
    use node_base::handles::request_id;
    use store::memory::MemoryStorage;
    use store::{Command, Op};

    use super::*;

    fn write(storage: &MemoryStorage, op: Op) {
        storage.apply(&Command { request: request_id(), guards: Vec::new(), ops: vec![op] });
    }

    fn put(storage: &MemoryStorage, kind: &Kind, namespace: &str, name: &str, selector: Value) {
        let object = json!({ "metadata": { "namespace": namespace, "name": name }, "spec": { "selector": selector } });
        write(storage, object::put(kind, object::key(kind, namespace, name), &object));
    }

    fn names(index: &SelectorIndex, kind: &Kind, labels: &[(&str, &str)]) -> Vec<String> {
        let labels: Vec<_> = labels.iter().map(|(name, value)| (Arc::from(*name), Arc::from(*value))).collect();
        let found = index.candidates(&object::prefix(kind, "n"), labels.iter());
        found.iter().map(|record| object::name_of(&record.key).to_owned()).collect()
    }

    #[test]
    fn a_shared_label_does_not_make_every_service_a_candidate() {
        let storage = MemoryStorage::default();
        for number in 10..60 {
            let name = format!("s{number}");
            put(&storage, &SERVICE, "n", &name, json!({ "app": "shop", "part": name }));
        }
        put(&storage, &SERVICE, "n", "manual", Value::Null);
        put(&storage, &SERVICE, "other", "s42", json!({ "part": "s42" }));
        let index = SelectorIndex::new(&SERVICE, &storage.view());
        assert_eq!(names(&index, &SERVICE, &[("app", "shop"), ("part", "s42")]), ["s10", "s42"]);
    }

    #[test]
    fn follows_changes_and_never_goes_back() {
        let storage = MemoryStorage::default();
        put(&storage, &BUDGET, "n", "moved", json!({ "matchLabels": { "app": "a" } }));
        put(&storage, &BUDGET, "n", "removed", json!({ "matchLabels": { "app": "a" } }));
        let first = storage.view();
        let mut index = SelectorIndex::new(&BUDGET, &first);
        put(&storage, &BUDGET, "n", "moved", json!({ "matchLabels": { "app": "b" } }));
        put(&storage, &BUDGET, "n", "any", json!({ "matchExpressions": [{ "key": "app", "operator": "Exists" }] }));
        put(&storage, &SERVICE, "n", "service", json!({ "app": "a" }));
        write(&storage, Op::Delete(object::key(&BUDGET, "n", "removed")));
        for view in [storage.view(), first] {
            index.advance(&view);
            assert_eq!(names(&index, &BUDGET, &[("app", "a")]), ["any"]);
            assert_eq!(names(&index, &BUDGET, &[("app", "b")]), ["any", "moved"]);
        }
        assert_eq!((index.buckets.len(), index.bucket_of.len()), (2, 2));
    }
}
