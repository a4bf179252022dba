//! Selects the events of a batch that a watcher sees.

use crate::{Batch, Event, Scope};

/// Returns the events of a batch that are in `scope`, or `None` if there are none. Shares the batch if all are.
pub(super) fn within(scope: &Scope, batch: &Batch) -> Option<Batch> {
    let positions: Vec<_> = (0..batch.len()).filter(|position| in_scope(scope, &batch[*position])).collect();
    (!positions.is_empty()).then(|| part(batch, &positions))
}

/// Returns the events at the given positions, which must be distinct and ascending.
pub(super) fn part(batch: &Batch, positions: &[usize]) -> Batch {
    if positions.len() == batch.len() {
        return batch.clone();
    }
    positions.iter().map(|position| batch[*position].clone()).collect()
}

/// Must agree with `Topics::dispatch`, which selects the same events for live watchers.
fn in_scope(scope: &Scope, event: &Event) -> bool {
    let key = &event.subject().key;
    let is_prefix = scope.prefix.is_empty() || scope.prefix.ends_with('/');
    let key_matches = if is_prefix { key.starts_with(&*scope.prefix) } else { *key == scope.prefix };
    if !key_matches {
        return false;
    }

    // The old record counts too, so that a watcher sees a record leave its index.
    let Some(pair) = &scope.index else { return true };
    event.old.iter().chain(&event.new).any(|record| record.indexes.contains(pair))
}
