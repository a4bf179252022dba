//! The actors of the replicated store, which open, compact and close it, and compare its replicas.
//!
//! The `cluster-backup` crate has backup, restore and recovery from quorum loss.

pub(crate) mod consistency_check;
pub(crate) mod lifecycle;
