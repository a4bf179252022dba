//! Operations on the replicated store as a whole: consistency checks, backup, restore and recovery from quorum loss.

pub(crate) mod audit;
pub mod backup;
pub mod recover;
pub mod restore;
