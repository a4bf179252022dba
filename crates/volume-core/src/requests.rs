//! Turns an operator's request into changes to the records. The leader then does the work.

use serde::{Deserialize, Serialize};

use crate::acceptance::{self, Acceptance};
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::failover::promotion;
use crate::operation::{end, members, start};
use crate::record::Phase;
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
    /// Accept its most pressing irregularities.
    Accept,
    /// Accept one irregularity. Release 0.4.0 rejects this variant.
    AcceptOnly(Acceptance),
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
    /// Whether to take an older backup if the newest one cannot be used.
    pub allow_older: bool,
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
            Action::Restore(options) => return start::requested_restore(self, name, options, placement),
            Action::Failover { force } => return promotion::start_requested(self, name, *force),
            Action::Cancel => return self.cancel(name),
            Action::Accept => return acceptance::accept(self, name, Acceptance::most_pressing(&self.records[name])),
            Action::AcceptOnly(one) => return acceptance::accept(self, name, &[*one]),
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
