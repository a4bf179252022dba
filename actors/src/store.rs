//! Operations on the replicated store as a whole: consistency checks, backup, restore and recovery from quorum loss.

pub mod backup;
pub(crate) mod consistency_check;
pub mod recover;
mod removed_nodes;
pub mod restore;
pub mod scheduled;
