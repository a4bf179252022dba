//! Entry points to private code, only for the fuzz targets in `tests/fuzz`.

use crate::{Run, SampleQuery, SeriesSelector, SubjectUpdate, journal};

/// Parses `changes` as the uncompressed payload of a journal frame.
pub fn journal(changes: &[u8]) -> Vec<Run> {
    SeriesSelector::new(&SampleQuery::default())
        .map_or_else(|_| Vec::new(), |selector| journal::read_changes(changes, &[1, 2, 3], &selector))
}

/// Returns the uncompressed payload for these updates, as a seed input.
pub fn journal_of(updates: &[SubjectUpdate]) -> Vec<u8> {
    journal::changes(updates).unwrap_or_default()
}
