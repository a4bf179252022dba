//! Selects the events of a batch that a watcher sees.

use std::sync::Arc;

use crate::{Batch, Event, Record, Scope};

/// Returns the events of a batch that are in `scope`, or `None` if there are none. Shares the batch if all are.
pub(super) fn within(scope: &Scope, batch: &Batch) -> Option<Batch> {
    let places: Vec<_> = (0..batch.len()).filter(|place| sees(scope, &batch[*place])).collect();
    (!places.is_empty()).then(|| part(batch, &places))
}

/// Returns the events at the given positions.
pub(super) fn part(batch: &Batch, places: &[usize]) -> Batch {
    match places.len() == batch.len() {
        true => batch.clone(),
        false => places.iter().map(|place| batch[*place].clone()).collect(),
    }
}

fn sees(scope: &Scope, event: &Event) -> bool {
    let key = &event.subject().key;
    let open = scope.prefix.is_empty() || scope.prefix.ends_with('/');
    let inside = if open { key.starts_with(&*scope.prefix) } else { *key == scope.prefix };
    let carries = |record: &Arc<Record>, pair| record.indexes.contains(pair);
    inside && scope.index.as_ref().is_none_or(|pair| event.old.iter().chain(&event.new).any(|r| carries(r, pair)))
}
