//! The writes that tell the volumes of a restored or recovered cluster what has happened.

use store::Op;
use volume_core::ownership::Ownership;

use super::records;

/// Returns the write that makes a restored cluster restore every volume whose data is gone from S3.
#[must_use]
pub fn restore_volumes() -> Op {
    records::put(records::TOTAL_LOSS, &node_base::handles::unix_now())
}

/// Returns the write that gives a new incarnation its own repositories, and makes all existing ones read-only to it.
#[must_use]
pub fn start_incarnation(incarnation: u64, is_drill: bool) -> Op {
    records::put(records::OWNERSHIP, &Ownership { incarnation, is_drill, ..Ownership::default() })
}
