//! Runs one command atomically against a tree: preconditions first, then operations.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use crate::view::Tree;
use crate::{Batch, Body, Command, CommandRejection, Event, Guard, Key, Op, Pairs, Record, Revision};

/// The tree and the events that result from a command that changed something.
pub(crate) struct Change {
    pub(crate) tree: Tree,
    pub(crate) events: Batch,
}

/// Runs a command. Returns the new tree, `None` if nothing changed, or the rejection.
pub(crate) fn run(before: &Tree, term: u64, command: &Command) -> Result<Option<Change>, CommandRejection> {
    if let Some(index) = command.guards.iter().position(|guard| !holds(before, term, guard)) {
        return Err(CommandRejection::Guard(index));
    }

    let mut transaction = Transaction::on(before);
    for op in &command.ops {
        transaction.perform(op)?;
    }

    Ok(transaction.finish())
}

fn holds(tree: &Tree, term: u64, guard: &Guard) -> bool {
    match guard {
        Guard::Unchanged(key, revision) => tree.records.get(key).is_some_and(|record| record.modified == *revision),
        Guard::Absent(key) => !tree.records.contains_key(key),
        Guard::Present(key) => tree.records.contains_key(key),
        Guard::NoneUnder(prefix) => {
            // Keys are sorted, so if any key has the prefix, the first one at or after it does.
            let first = tree.records.range::<_, str>((Bound::Included(&**prefix), Bound::Unbounded)).next();
            !first.is_some_and(|(key, _)| key.starts_with(&**prefix))
        }
        Guard::Flag(name, value) => tree.flags.get(name).map_or("", |value| value) == &**value,
        Guard::Term(expected) => *expected == term,
    }
}

/// A command in progress.
struct Transaction<'a> {
    before: &'a Tree,
    /// The working copy. A rejection drops it, which is what makes a command atomic.
    tree: Tree,
    /// The revision that the transaction gets if it changes anything.
    revision: Revision,
    /// The written keys, in the order of their first write.
    touched: Vec<Key>,
    /// The keys in `touched`, for fast lookups.
    seen: BTreeSet<Key>,
    /// Whether a claim, counter or flag changed.
    changed: bool,
}

impl<'a> Transaction<'a> {
    fn on(before: &'a Tree) -> Self {
        Self {
            before,
            tree: before.clone(),
            revision: Revision(before.revision.0 + 1),
            touched: Vec::new(),
            seen: BTreeSet::new(),
            changed: false,
        }
    }

    fn perform(&mut self, op: &Op) -> Result<(), CommandRejection> {
        match op {
            Op::Put { key, body, labels, fields, indexes } => self.put(key, body, labels, fields, indexes),
            Op::Delete(key) => self.delete(key),
            Op::Claim { name, owner } => self.claim(name, owner)?,
            Op::Release { name, owner } => self.release(name, owner),
            Op::Count { name, delta, ceiling } => self.count(name, *delta, *ceiling)?,
            Op::SetFlag(name, value) => self.set_flag(name, value),
        }
        Ok(())
    }

    fn put(&mut self, key: &Key, body: &Body, labels: &Pairs, fields: &Pairs, indexes: &Pairs) {
        let old = self.tree.records.get(key);
        let is_same = |old: &Arc<Record>| {
            old.body == *body && old.labels == *labels && old.fields == *fields && old.indexes == *indexes
        };
        if old.is_some_and(is_same) {
            return;
        }

        let record = Record {
            // All versions of a record share one allocation of the key.
            key: old.map_or(key, |old| &old.key).clone(),
            body: body.clone(),
            labels: shared(labels, old.map(|old| &old.labels)),
            fields: shared(fields, old.map(|old| &old.fields)),
            indexes: shared(indexes, old.map(|old| &old.indexes)),
            created: old.map_or(self.revision, |old| old.created),
            modified: self.revision,
        };

        self.touch(&record.key);
        self.tree.set(key, Some(Arc::new(record)));
    }

    fn delete(&mut self, key: &Key) {
        if self.tree.records.contains_key(key) {
            self.touch(key);
            self.tree.set(key, None);
        }
    }

    fn touch(&mut self, key: &Key) {
        if self.seen.insert(key.clone()) {
            self.touched.push(key.clone());
        }
    }

    fn claim(&mut self, name: &Key, owner: &Arc<str>) -> Result<(), CommandRejection> {
        match self.tree.claims.get(name) {
            Some(holder) if holder == owner => {}
            Some(holder) => return Err(CommandRejection::Claimed { name: name.clone(), holder: holder.clone() }),
            None => {
                self.tree.claims.insert(name.clone(), owner.clone());
                self.changed = true;
            }
        }
        Ok(())
    }

    fn release(&mut self, name: &Key, owner: &Arc<str>) {
        if self.tree.claims.get(name) == Some(owner) {
            self.tree.claims.remove(name);
            self.changed = true;
        }
    }

    /// Adds to a counter. A value above a lowered ceiling may still decrease.
    fn count(&mut self, name: &Key, delta: i64, ceiling: Option<i64>) -> Result<(), CommandRejection> {
        let value = self.tree.counters.get(name).copied().unwrap_or(0);
        let out_of_bounds = || CommandRejection::Ceiling { name: name.clone(), value };

        let sum = value.checked_add(delta).ok_or_else(out_of_bounds)?;
        let exceeds_ceiling = delta > 0 && ceiling.is_some_and(|ceiling| sum > ceiling);
        if sum < 0 || exceeds_ceiling {
            return Err(out_of_bounds());
        }

        // An unset counter reads as zero, so unused counters take no space.
        if sum == 0 {
            self.tree.counters.remove(name);
        } else {
            self.tree.counters.insert(name.clone(), sum);
        }
        self.changed |= delta != 0;
        Ok(())
    }

    fn set_flag(&mut self, name: &Key, value: &Arc<str>) {
        let old = if value.is_empty() {
            self.tree.flags.remove(name)
        } else {
            self.tree.flags.insert(name.clone(), value.clone())
        };
        self.changed |= old.as_deref().unwrap_or("") != &**value;
    }

    fn finish(mut self) -> Option<Change> {
        let touched = std::mem::take(&mut self.touched);
        let events: Vec<_> = touched.iter().filter_map(|key| self.event(key)).collect();

        if events.is_empty() && !self.changed {
            return None;
        }

        self.tree.revision = self.revision;
        Some(Change { tree: self.tree, events: events.into() })
    }

    /// Returns the net change of a key. A key that ends with its original content keeps its old record and revision.
    fn event(&mut self, key: &Key) -> Option<Arc<Event>> {
        let old = self.before.records.get(key).cloned();
        let new = self.tree.records.get(key).cloned();

        match (&old, &new) {
            (None, None) => None,
            (Some(original), Some(rewritten)) if original.same_content(rewritten) => {
                // The rewritten record has a new revision, which no event would announce.
                self.tree.set(key, old);
                None
            }
            _ => Some(Arc::new(Event { revision: self.revision, old, new })),
        }
    }
}

/// Returns `pairs`, reusing the old strings if they are equal. Most writes do not change them.
fn shared(pairs: &Pairs, old: Option<&Pairs>) -> Pairs {
    old.filter(|old| *old == pairs).unwrap_or(pairs).clone()
}
