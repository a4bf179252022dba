//! Decides when and where local volumes are backed up, moved, restored and deleted (ADRs 108 and 153).
//!
//! Each volume has a [`Record`] in the replicated state. [`Cluster::next`] derives one [`Step`] for it, and
//! [`Cluster::apply`] folds a task's result back in. Any step may be repeated or abandoned, so a new leader continues
//! where the old one stopped. The cluster's own state is backed up like a volume on the leader.
//!
//! A record only says where to look. Deletions and restores are decided by what disks and repositories report.

pub mod acceptance;
mod backups;
mod changes;
mod cluster;
pub mod deletion;
pub mod evacuation;
mod failover;
mod health;
pub mod lease;
pub mod objects;
mod operation;
mod operator;
pub mod ownership;
pub mod policy;
mod refresh;
mod rejection;
mod requests;
mod retention;
pub mod settings;
mod step;
pub mod survey;
mod task;
#[cfg(test)]
mod tests;
mod values;

pub use backups::space::ShareExceeded;
pub use backups::verification::SLICES;
pub use changes::{Changes, Event};
pub use cluster::{Cluster, Keys, Node, Pin, PinState, Placement, Pod, STATE, Volume, describe};
pub use health::{Finding, Topic};
pub use operator::{OtherMembers, Owner};
pub use record::{
    Backup, Block, Cleanup, CleanupKind, Fence, FenceState, LastSeen, Location, Loss, Operation, Origin, Outage,
    Outcome, Parameters, Phase, Record, Replica, Repository, Search, Stage, StoredRecord, Target, Unschedulable, Usage,
    Vanished,
};
pub use rejection::Rejection;
pub use step::Step;
pub use task::{Assignment, BackupOptions, Lane, Part, Report, Subject, Task, VolumeRef};
pub use values::SettingError;
pub use volume_types::action::{Acceptance, Action, RestoreOptions};
use volume_types::record;
pub use volume_types::retention::Retention;
