//! Turns an operator's request into changes to the records. The leader then does the work.

use volume_types::action::Action;

use crate::acceptance;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::failover::promotion;
use crate::operation::{end, members, start};
use crate::record::Phase;
use crate::rejection::Rejection;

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
            Action::Accept => return acceptance::accept(self, name, acceptance::most_pressing(&self.records[name])),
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
