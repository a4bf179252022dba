//! Turns an operator's request into changes to the records. The leader then does the work.

use serde::{Deserialize, Serialize};

use crate::backups::verification;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::failover::promotion;
use crate::operation::{end, members, start};
use crate::record::{Block, Phase};
use crate::rejection::Rejection;

/// What to do with a volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Nothing.
    List,
    /// Take a backup now.
    BackUp,
    /// Read back all data of the backups.
    Verify,
    /// Move it to a node.
    Move {
        /// The node, or `None` to choose one.
        to: Option<String>,
        /// Whether to stop pods that no controller will recreate.
        force: bool,
    },
    /// Replace its content with a backup.
    Restore(RestoreOptions),
    /// Abandon a move or restore.
    Cancel,
    /// Declare that its content and its remaining backups are as they should be.
    Accept,
    /// Replace a lost volume with its replica, however old that is.
    Failover {
        /// Whether the operator vouches that its pods have stopped.
        force: bool,
    },
}

/// The options of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreOptions {
    /// The node, or `None` to keep or choose one.
    pub to: Option<String>,
    /// The start of a backup's ID, or empty for the newest.
    pub backup: String,
    /// The volume whose backups are used, if it is another one.
    pub from: Option<String>,
    /// Whether to replace a volume that is in working order.
    pub force: bool,
    /// Whether to leave the content of the pod's other volumes as it is.
    pub alone: bool,
}

impl Cluster {
    /// Plans an action. It may also change the records of the other volumes of the same pods.
    ///
    /// # Errors
    /// Returns why the action is not possible now.
    pub fn request(&self, name: &str, action: &Action, placement: &dyn Placement) -> Result<Changes, Rejection> {
        let mut changes = Changes::default();

        match action {
            Action::List => {}
            Action::BackUp => {
                self.check_backup(name)?;
                changes.edit(self, name).backup_requests += 1;
            }
            Action::Verify => {
                self.check_locations(name)?;
                if self.records[name].active_targets().all(|target| target.backups.is_empty()) {
                    return Err(Rejection::NoBackup);
                }
                changes.edit(self, name).verify_requests += 1;
            }
            Action::Move { to, force } => return start::relocate(self, name, to.as_deref(), *force, placement),
            Action::Restore(options) => return start::restore(self, name, options, false, placement),
            Action::Failover { force } => return promotion::start_requested(self, name, *force),
            Action::Cancel => return self.cancel(name),
            Action::Accept => return self.accept(name),
        }

        Ok(changes)
    }

    /// Plans the move that the eviction of a volume's pod is waiting for.
    ///
    /// # Errors
    /// Returns why the volume cannot move now.
    pub fn drain(&self, name: &str, placement: &dyn Placement) -> Result<Changes, Rejection> {
        let mut changes = start::relocate(self, name, None, true, placement)?;
        for operation in changes.records.values_mut().filter_map(|record| record.operation.as_mut()) {
            operation.is_drain = true;
        }

        Ok(changes)
    }

    /// Accepts the volume's most pressing irregularity: an unexpected directory, else a block, else all reported
    /// losses.
    fn accept(&self, name: &str) -> Result<Changes, Rejection> {
        let mut changes = Changes::default();
        let record = changes.edit(self, name);
        if record.operation.is_some() {
            return Err(Rejection::Busy);
        }

        // The operator gets one interval to load the dump, before the empty application is backed up.
        if matches!(record.block, Some(Block::Dump(_))) {
            for target in &mut record.targets {
                target.attempted_at = self.now;
                target.backup_requests = record.backup_requests;
                target.failures = 0;
            }
        }

        // Letting the pods start does not yet give up any other copy.
        if record.usage.take_if(|usage| usage.is_mismatched).is_some() {
            record.generation = None;
            record.retire_replica();
            record.keep_moved_copies();
        } else if record.block.take().is_none() {
            record.last_full = None;
            record.vanished = None;
            record.losses.clear();
            verification::give_up_incomplete(record);
        }

        if *record == self.records[name] {
            return Err(Rejection::NothingToAccept);
        }

        // A pod's volumes fail over together, and have lost the same period.
        if record.losses.len() < self.records[name].losses.len() {
            for companion in self.group(name) {
                changes.edit(self, &companion).losses.clear();
            }
        }
        Ok(changes)
    }

    fn cancel(&self, name: &str) -> Result<Changes, Rejection> {
        let operation = self.records[name].operation.as_ref().ok_or(Rejection::Idle)?;
        let members = members(self, operation);

        let is_committed = members.iter().any(|member| member.operation.phase == Phase::Finishing);
        let is_installing = members.iter().all(|member| member.operation.phase == Phase::Installing);
        if is_committed || (is_installing && self.is_up(&operation.to)) {
            return Err(Rejection::TooLate);
        }

        Ok(end::abort(self, &members, "it was cancelled"))
    }
}
