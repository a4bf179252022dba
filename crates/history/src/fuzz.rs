//! Entry points to private code, only for the fuzz targets in `tests/fuzz`.

use crate::{Choice, Question, Run, Told, journal};

/// Parses `changes` as the uncompressed payload of a journal frame.
pub fn journal(changes: &[u8]) -> Vec<Run> {
    Choice::new(&Question::default())
        .map_or_else(|_| Vec::new(), |choice| journal::read_changes(changes, &[1, 2, 3], &choice))
}

/// Returns the uncompressed payload for these updates, as a seed input.
pub fn journal_of(told: &[Told]) -> Vec<u8> {
    journal::changes(told).unwrap_or_default()
}
