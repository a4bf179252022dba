//! Decides when and where local volumes are backed up, moved and restored (ADR 108).
//!
//! Each volume has a [`Record`] in the replicated state. [`next`] derives one [`Step`] from the record and the current
//! [`Facts`], and [`Record::apply`] folds the result back in. Any step may be repeated or abandoned, so a new leader
//! continues where the old one stopped. The cluster's own state is backed up like a volume on the leader.

mod backups;
mod facts;
mod health;
mod operation;
pub mod policy;
mod record;
mod retention;
pub mod settings;
mod step;
#[cfg(test)]
mod tests;
mod values;

pub use facts::{Facts, Node, Pin, Volume};
pub use health::{obstacle, problems};
pub use record::{Backup, Cleanup, CleanupKind, Location, Operation, Origin, Outcome, Phase, Record, Target, Usage};
pub use retention::Retention;
pub use step::{Event, Report, Step, Task, next};
