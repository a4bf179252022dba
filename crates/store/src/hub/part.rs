//! Selects the events of a batch that a watcher sees.

use std::sync::Arc;

use crate::{Batch, Event, Record, Scope};

/// Returns the events of a batch that are in `scope`, or `None` if there are none. Shares the batch if all are.
pub(super) fn within(scope: &Scope, batch: &Batch) -> Option<Batch> {
    let positions: Vec<_> = (0..batch.len()).filter(|position| in_scope(scope, &batch[*position])).collect();
    (!positions.is_empty()).then(|| part(batch, &positions))
}

/// Returns the events at the given positions.
pub(super) fn part(batch: &Batch, positions: &[usize]) -> Batch {
    match positions.len() == batch.len() {
        true => batch.clone(),
        false => positions.iter().map(|position| batch[*position].clone()).collect(),
    }
}

fn in_scope(scope: &Scope, event: &Event) -> bool {
    let key = &event.subject().key;
    let open = scope.prefix.is_empty() || scope.prefix.ends_with('/');
    let inside = if open { key.starts_with(&*scope.prefix) } else { *key == scope.prefix };
    let carries = |record: &Arc<Record>, pair| record.indexes.contains(pair);
    inside && scope.index.as_ref().is_none_or(|pair| event.old.iter().chain(&event.new).any(|r| carries(r, pair)))
}
