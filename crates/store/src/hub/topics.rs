//! Indexes watchers by key prefix, and within a prefix by index pair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use super::part::part;
use super::subscription::Subscription;
use crate::{Batch, Event, Scope};

/// The watchers of one scope, in registration order, which keeps simulations deterministic.
type Subscriptions = BTreeMap<u64, Arc<Subscription>>;

/// All watchers, by scope.
#[derive(Debug, Default)]
pub(super) struct Topics(BTreeMap<Arc<str>, Prefix>);

/// The watchers of one prefix.
#[derive(Debug, Default)]
struct Prefix {
    plain: Subscriptions,
    /// By index name, then value.
    indexed: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Subscriptions>>,
}

/// The matched topics of a batch. Keyed by the ID of one subscription, which identifies the topic.
type Hits<'a> = BTreeMap<u64, Hit<'a>>;

/// The watchers of one topic, and the positions of their events in the batch.
struct Hit<'a> {
    subscriptions: &'a Subscriptions,
    positions: Vec<usize>,
}

impl Topics {
    pub(super) fn insert(&mut self, subscription: Arc<Subscription>) {
        let Scope { prefix, index } = subscription.scope().clone();
        let prefix = self.0.entry(prefix).or_default();
        let subscriptions = match index {
            None => &mut prefix.plain,
            Some((name, value)) => prefix.indexed.entry(name).or_default().entry(value).or_default(),
        };
        subscriptions.insert(subscription.id(), subscription);
    }

    pub(super) fn remove(&mut self, subscription: &Subscription) {
        let Scope { prefix: key, index } = subscription.scope();
        // `disconnect_all` may have removed the subscription already.
        let Some(prefix) = self.0.get_mut(key) else { return };

        match index {
            None => drop(prefix.plain.remove(&subscription.id())),
            Some((name, value)) => prefix.remove_indexed(name, value, subscription.id()),
        }

        if prefix.plain.is_empty() && prefix.indexed.is_empty() {
            self.0.remove(key);
        }
    }

    pub(super) fn subscriptions(&self) -> impl Iterator<Item = &Arc<Subscription>> {
        self.0.values().flat_map(|prefix| {
            let indexed = prefix.indexed.values().flat_map(BTreeMap::values);
            indexed.chain([&prefix.plain]).flat_map(BTreeMap::values)
        })
    }

    /// Delivers a batch to all matching watchers, and returns the wakers to call.
    pub(super) fn dispatch(&self, batch: &Batch) -> Vec<Waker> {
        let mut hits = Hits::new();
        for (position, event) in batch.iter().enumerate() {
            self.match_event(position, event, &mut hits);
        }

        let mut wakers = Vec::new();
        for Hit { subscriptions, positions } in hits.into_values() {
            // All watchers of a topic share one copy.
            let part = part(batch, &positions);
            wakers.extend(subscriptions.values().filter_map(|subscription| subscription.deliver(&part)));
        }
        wakers
    }

    fn match_event<'a>(&'a self, position: usize, event: &Event, hits: &mut Hits<'a>) {
        for prefix in prefixes(&event.subject().key).filter_map(|prefix| self.0.get(prefix)) {
            record_hit(position, &prefix.plain, hits);
            if prefix.indexed.is_empty() {
                continue;
            }

            for (name, value) in pairs(event) {
                if let Some(subscriptions) = prefix.indexed.get(name).and_then(|values| values.get(value)) {
                    record_hit(position, subscriptions, hits);
                }
            }
        }
    }
}

impl Prefix {
    fn remove_indexed(&mut self, name: &str, value: &str, id: u64) {
        let Some(values) = self.indexed.get_mut(name) else { return };
        if let Some(subscriptions) = values.get_mut(value) {
            subscriptions.remove(&id);
            if subscriptions.is_empty() {
                values.remove(value);
            }
        }

        if values.is_empty() {
            self.indexed.remove(name);
        }
    }
}

/// Records a match once per event, even if both the old and the new record have the index pair.
fn record_hit<'a>(position: usize, subscriptions: &'a Subscriptions, hits: &mut Hits<'a>) {
    let Some(id) = subscriptions.keys().next() else { return };
    let Hit { positions, .. } = hits.entry(*id).or_insert_with(|| Hit { subscriptions, positions: Vec::new() });
    if positions.last() != Some(&position) {
        positions.push(position);
    }
}

/// Returns the scope prefixes that match a key: the empty one, each one that ends in `/`, and the whole key.
fn prefixes(key: &str) -> impl Iterator<Item = &str> {
    let directories = key.match_indices('/').map(|(index, _)| &key[..=index]);

    // An empty key, or one that ends in `/`, is already among the others.
    let whole = Some(key).filter(|key| !key.is_empty() && !key.ends_with('/'));
    std::iter::once("").chain(directories).chain(whole)
}

/// Returns the index pairs of the old and the new record, so that a watcher also sees a record leave its index.
fn pairs(event: &Event) -> impl Iterator<Item = (&str, &str)> {
    let records = event.old.iter().chain(&event.new);
    records.flat_map(|record| &record.indexes).map(|(name, value)| (&**name, &**value))
}
