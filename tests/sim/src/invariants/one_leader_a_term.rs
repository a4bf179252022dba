//! A term has at most one leader (Raft §5.2).

use std::collections::BTreeMap;

/// Records that a node leads a term.
///
/// # Errors
/// Fails if another node led that term.
pub(crate) fn check(leaders: &mut BTreeMap<u64, u64>, term: u64, id: u64) -> Result<(), String> {
    let first = *leaders.entry(term).or_insert(id);
    if first == id { Ok(()) } else { Err(format!("term {term} has two leaders: {first} and {id}")) }
}
