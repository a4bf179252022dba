//! A read-only view of the whole state at one revision.
//!
//! The maps are persistent trees that share structure, so holding a view costs only what has changed since. A view has
//! no history, but [`View::as_of`] can roll it back using a [`Window`].

use std::ops::Bound;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use crate::window::record_weight;
use crate::{Command, Event, Incarnation, Key, Op, Pairs, Record, Revision, Window};

/// The maps that commands change, at one revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tree {
    pub(crate) records: OrdMap<Key, Arc<Record>>,
    pub(crate) index: Index,
    /// Like `index`, for the records' labels.
    pub(crate) labels: Index,
    pub(crate) claims: OrdMap<Key, Arc<str>>,
    pub(crate) counters: OrdMap<Key, i64>,
    pub(crate) flags: OrdMap<Key, Arc<str>>,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    pub(crate) term: u64,
    pub(crate) incarnation: Incarnation,
    /// Total weight of all records. Derived from them.
    pub(crate) bytes: usize,
}

/// A write copies each tree node on its path, with dozens of entries. Behind a pointer, each costs one reference count.
type Index = OrdSet<Arc<IndexEntry>>;

/// Records that `key` has an index pair. The ordering makes each pair one range, in key order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IndexEntry {
    pub(crate) name: Arc<str>,
    pub(crate) value: Arc<str>,
    pub(crate) key: Key,
}

/// A borrowed [`IndexEntry`], for lookups without allocation.
struct IndexProbe<'a>(&'a str, &'a str, &'a str);

impl Equivalent<Arc<IndexEntry>> for IndexProbe<'_> {
    fn equivalent(&self, entry: &Arc<IndexEntry>) -> bool {
        self.compare(entry).is_eq()
    }
}

impl Comparable<Arc<IndexEntry>> for IndexProbe<'_> {
    fn compare(&self, entry: &Arc<IndexEntry>) -> std::cmp::Ordering {
        (self.0, self.1, self.2).cmp(&(&entry.name, &entry.value, &entry.key))
    }
}

impl Tree {
    /// Inserts, replaces or removes one record, and updates the indexes.
    pub(crate) fn set(&mut self, key: &Key, record: Option<Arc<Record>>) {
        let old = match &record {
            Some(new) => self.records.insert(new.key.clone(), new.clone()),
            None => self.records.remove(key),
        };

        let old = old.as_deref();
        let new = record.as_deref();
        self.bytes = self.bytes + new.map_or(0, Record::weight) - old.map_or(0, Record::weight);

        reindex(&mut self.index, [old, new], |record| &record.indexes);
        reindex(&mut self.labels, [old, new], |record| &record.labels);
    }
}

/// Replaces the entries of a record's old pairs with those of its new ones.
fn reindex(index: &mut Index, [old, new]: [Option<&Record>; 2], pairs: fn(&Record) -> &Pairs) {
    // Most writes change only the body.
    if old.map(pairs) == new.map(pairs) {
        return;
    }

    // Removal comes first, because a pair can be in both records.
    if let Some(old) = old {
        for (name, value) in pairs(old) {
            index.remove(&IndexProbe(name, value, &old.key));
        }
    }

    if let Some(new) = new {
        for (name, value) in pairs(new) {
            index.insert(Arc::new(IndexEntry { name: name.clone(), value: value.clone(), key: new.key.clone() }));
        }
    }
}

/// Returns where a page of the keys with a prefix starts. An `after` before the prefix is ignored, because the scan
/// would otherwise stop at once, at a key without the prefix.
fn page_start<'a>(prefix: &'a str, after: Option<&'a str>) -> Bound<&'a str> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// An immutable view of the whole state at one revision. Cheap to hold and to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct View(pub(crate) Arc<Tree>);

impl View {
    /// Returns the view's revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.0.revision
    }

    /// Returns the last revision that has been evicted from the watch window.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.0.compacted
    }

    /// Returns the term of the last applied log entry.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.term
    }

    /// Returns the cluster's [`Incarnation`].
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.0.incarnation
    }

    /// Returns the record with this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Arc<Record>> {
        self.0.records.get(key)
    }

    /// Iterates in key order over the records whose key starts with `prefix`, continuing after `after` if given. Use
    /// `take` to limit a page.
    pub fn range<'a>(&'a self, prefix: &'a str, after: Option<&str>) -> impl Iterator<Item = &'a Arc<Record>> {
        let start = page_start(prefix, after);
        let records = self.0.records.range::<_, str>((start, Bound::Unbounded));
        records.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, record)| record)
    }

    /// Counts the records of [`View::range`] by walking them, at about 10 ns each.
    #[must_use]
    pub fn count(&self, prefix: &str, after: Option<&str>) -> usize {
        self.range(prefix, after).count()
    }

    /// Iterates in key order over the records that have an index pair.
    pub fn by_index<'a>(&'a self, name: &'a str, value: &'a str) -> impl Iterator<Item = &'a Arc<Record>> {
        self.by_index_under(name, value, "", None)
    }

    /// Like [`View::by_index`], limited to keys that start with `prefix` and come after `after`.
    pub fn by_index_under<'a>(
        &'a self,
        name: &'a str,
        value: &'a str,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Arc<Record>> {
        let start = page_start(prefix, after).map(|key| IndexProbe(name, value, key));
        let entries = self.0.index.range((start, Bound::Unbounded));
        entries
            .take_while(move |entry| &*entry.name == name && &*entry.value == value && entry.key.starts_with(prefix))
            .filter_map(|entry| self.0.records.get(&entry.key))
    }

    /// Like [`View::range`], limited to the records that have all these labels. The cost follows the rarest label.
    pub fn by_labels<'a>(
        &'a self,
        labels: Vec<(&'a str, &'a str)>,
        prefix: &'a str,
        after: Option<&'a str>,
    ) -> Box<dyn Iterator<Item = &'a Arc<Record>> + 'a> {
        if labels.is_empty() {
            return Box::new(self.range(prefix, after));
        }

        let mut from = page_start(prefix, after);

        // Each label in turn skips ahead to its next key, until all have stopped at the same one.
        let next = move || {
            let mut agreeing = 0;
            for (name, value) in labels.iter().cycle() {
                let start = from.map(|key| IndexProbe(name, value, key));
                let entry = self.0.labels.range((start, Bound::Unbounded)).next()?;
                // This label has no more keys under the prefix, so no further record has all labels.
                if (&*entry.name, &*entry.value) != (*name, *value) || !entry.key.starts_with(prefix) {
                    break;
                }

                // A label that had to skip ahead proposes a new key, and the count starts again.
                agreeing = if from == Bound::Included(&*entry.key) { agreeing + 1 } else { 1 };
                from = Bound::Included(&*entry.key);

                if agreeing == labels.len() {
                    from = Bound::Excluded(&*entry.key);
                    return self.get(&entry.key);
                }
            }

            None
        };
        Box::new(std::iter::from_fn(next))
    }

    /// Iterates in key order over the records that differ from an earlier view, as old and new. The cost is
    /// proportional to the changes, because the views share everything else.
    pub fn changes<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change<'a>> {
        before.0.records.diff(&self.0.records).map(|item| match item {
            DiffItem::Add(_, new) => (None, Some(new)),
            DiffItem::Update { old: (_, old), new: (_, new) } => (Some(old), Some(new)),
            DiffItem::Remove(_, old) => (Some(old), None),
        })
    }

    /// Returns the owner of a claim.
    #[must_use]
    pub fn claim(&self, name: &str) -> Option<&Arc<str>> {
        self.0.claims.get(name)
    }

    /// Iterates in name order over the claims whose name starts with `prefix`, with their owners.
    pub fn claims<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Key, &'a Arc<str>)> {
        let claims = self.0.claims.range::<_, str>((Bound::Included(prefix), Bound::Unbounded));
        claims.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns a counter's value, or 0 if it is unset.
    #[must_use]
    pub fn counter(&self, name: &str) -> i64 {
        self.0.counters.get(name).copied().unwrap_or(0)
    }

    /// Returns a flag's value, or the empty string if it is unset.
    #[must_use]
    pub fn flag(&self, name: &str) -> &str {
        self.0.flags.get(name).map_or("", |value| value)
    }

    /// Returns the records as of an earlier revision, by undoing the events in `window`. Returns `None` if this view is
    /// older than `revision`.
    ///
    /// The window must reach back to that revision (see [`View::compacted`]), and may be newer than the view. Claims,
    /// counters and flags have no history and keep their values. Each undone event costs about 0.5 µs.
    #[must_use]
    pub fn as_of(&self, revision: Revision, window: &Window) -> Option<Self> {
        if revision > self.revision() {
            return None;
        }

        // The window may have transactions that this view does not have yet, which must not be undone.
        let later = window.after(revision).take_while(|batch| batch[0].revision <= self.revision());
        let later: Vec<_> = later.collect();

        let mut tree = Tree::clone(&self.0);

        // Newest first, so that each key ends with its oldest `old`.
        for event in later.into_iter().rev().flat_map(|batch| batch.iter()) {
            tree.set(&event.subject().key, event.old.clone());
        }

        tree.revision = revision;
        Some(Self(Arc::new(tree)))
    }

    /// Returns the approximate size of all records in memory and in a snapshot, in constant time.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.bytes as u64
    }

    /// Returns how much a command would add to [`View::bytes`]. Each operation is compared with the current record, so
    /// a key that is written twice counts twice.
    #[must_use]
    pub fn growth(&self, command: &Command) -> Growth {
        let mut growth = Growth::default();
        for op in &command.ops {
            let (key, new) = match op {
                Op::Put { key, body, labels, fields, indexes } => {
                    (key, record_weight(key, body, [labels, fields, indexes]))
                }
                Op::Delete(key) => (key, 0),
                Op::Claim { .. } | Op::Release { .. } | Op::Count { .. } | Op::SetFlag(..) => continue,
            };

            let old = self.get(key).map(|record| record.weight());
            growth.creates |= old.is_none() && new > 0;
            growth.bytes += new as i64 - old.unwrap_or(0) as i64;
        }
        growth
    }

    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.records.len()
    }

    /// Returns whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.records.is_empty()
    }
}

/// A record's old and new value. At least one is present.
pub type Change<'a> = (Option<&'a Arc<Record>>, Option<&'a Arc<Record>>);

/// How much a command grows the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// The change in bytes. Negative if the state shrinks.
    pub bytes: i64,
    /// Whether the command creates a record.
    pub creates: bool,
}

/// The events of one transaction, in the order in which it first wrote their keys. Never empty in a watch.
pub type Batch = Arc<[Arc<Event>]>;
