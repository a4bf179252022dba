//! The next step for a volume, and how a task's result changes the records.

use crate::changes::Changes;
use crate::cluster::{Cluster, Placement};
use crate::failover::{fence, replica};
use crate::record::{Phase, Usage};
use crate::task::{Assignment, Lane, Part, Report, Task};
use crate::{backups, health, operation};

/// A change of usage below this fraction is not worth a write.
const USAGE_STEP_DIVISOR: u64 = 20;

/// What to do next for a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until something changes or time passes.
    Wait,
    /// Store these records.
    Save(Changes),
    /// Delete the record.
    Forget,
    /// Set or clear the annotation that keeps new pods from using the volume.
    Hold(Option<&'static str>),
    /// Point the PersistentVolume at this node, replace its hold, and clear its source.
    Place(String, Option<&'static str>),
    /// Evict the volume's pods, except those on the given node. Delete those on unreachable nodes by force.
    StopPods(Option<String>),
    /// Run a task once no conflicting one is running, and pass its result to [`Cluster::apply`].
    Run(Box<Assignment>),
}

impl From<Assignment> for Step {
    fn from(assignment: Assignment) -> Self {
        Self::Run(Box::new(assignment))
    }
}

impl Cluster {
    /// Returns the next step for a volume in one lane. The leader plans each of [`Lane::ALL`] in turn.
    #[must_use]
    pub fn next(&self, name: &str, lane: Lane, placement: &dyn Placement) -> Step {
        match lane {
            Lane::Fence => fence::next(self, name).unwrap_or(Step::Wait),
            Lane::Replica => replica::next(self, name, placement).unwrap_or(Step::Wait),
            Lane::Main => self.next_main(name, placement),
        }
    }

    fn next_main(&self, name: &str, placement: &dyn Placement) -> Step {
        let record = &self.records[name];

        // A long first backup must not leave the volume recorded as missing, or its disk as failed.
        let is_unmeasured = record.disk_fault.is_some()
            || record.usage.is_none_or(|usage| usage.is_missing || usage.after_loss != self.total_loss_at);

        let step = operation::cleanup::next(self, name)
            .or_else(|| backups::targets::next(self, name))
            .or_else(|| operation::next(self, name, placement))
            .or_else(|| if is_unmeasured { self.measurement(name) } else { None })
            .or_else(|| backups::next(self, name))
            .or_else(|| self.measurement(name));

        // A node that has left keeps its directory. Only members can set it aside.
        let is_obsolete = !self.volumes.contains_key(name)
            && record.targets.is_empty()
            && record.replica.is_none()
            && record.cleanups.iter().all(|cleanup| self.node(&cleanup.node).is_none());

        step.unwrap_or(if is_obsolete { Step::Forget } else { Step::Wait })
    }

    fn measurement(&self, name: &str) -> Option<Step> {
        let volume = self.volumes.get(name).filter(|volume| volume.is_measurement_due && self.is_up(&volume.node))?;
        Some(self.assign(Some(&volume.node), Task::Measure, name, None).into())
    }

    /// Returns whether a running task should continue.
    #[must_use]
    pub fn still_wants(&self, assignment: &Assignment) -> bool {
        if assignment.node.as_ref().is_some_and(|node| self.node(node).is_none()) {
            return false;
        }

        assignment.parts.iter().all(|part| {
            let Some(record) = self.records.get(part.name()) else { return false };
            let location = part.repository.as_ref().map(|repository| &repository.location);
            if location.is_some_and(|location| !self.knows(location)) {
                return false;
            }

            match &assignment.task {
                // These are short, and their results matter.
                Task::Clean(..)
                | Task::RemoveReplica
                | Task::List
                | Task::Forget(_)
                | Task::Destroy(_)
                | Task::Survey => true,
                Task::AcceptLease(_) | Task::StopWitnessing { .. } => {
                    fence::task(self, part.name()).as_ref() == Some(&assignment.task)
                }
                Task::Replicate { to, last_of: None } => {
                    let is_current = record.replica.as_ref().is_some_and(|replica| replica.node == *to);
                    is_current && replica::may_refresh(self, part.name())
                }
                Task::Send { .. }
                | Task::Replicate { .. }
                | Task::Promote(_)
                | Task::Restore(..)
                | Task::Install(_)
                | Task::InstallDump(..)
                | Task::Adopt(..) => {
                    record.operation.as_ref().and_then(operation::task).as_ref() == Some(&assignment.task)
                }
                Task::Backup { .. } if location.is_some_and(|location| self.is_leaving(location)) => false,
                Task::Backup { .. } | Task::Verify { .. } | Task::HandOver | Task::Measure => {
                    record.operation.is_none() && !operation::cleanup::is_urgent(self, part.name())
                }
            }
        })
    }

    /// Applies the result of a task. The result of a task that no longer matches its record is ignored.
    #[must_use]
    pub fn apply(&self, assignment: &Assignment, report: &Report) -> Changes {
        let mut changes = Changes::default();
        if assignment.parts.iter().any(|part| !self.records.contains_key(part.name())) {
            return changes;
        }

        let name = assignment.parts[0].name();
        let node = assignment.node.as_deref().unwrap_or_default();
        for path in &report.set_aside {
            let message = format!(
                "Node {node} had another copy of the volume, which may contain later writes. It is now in {path}"
            );
            changes.warn(name, "VolumeCopySetAside", message);
        }

        match &assignment.task {
            Task::Backup { .. }
            | Task::Verify { .. }
            | Task::List
            | Task::Forget(_)
            | Task::HandOver
            | Task::Destroy(_) => {
                backups::results::apply(self, assignment, report, &mut changes);
            }
            Task::Send { .. }
            | Task::Replicate { .. }
            | Task::Promote(_)
            | Task::Restore(..)
            | Task::Install(_)
            | Task::InstallDump(..)
            | Task::Adopt(..) => {
                if let Task::Replicate { to, .. } = &assignment.task {
                    replica::apply(self, assignment, to, report, &mut changes);
                }
                for part in &assignment.parts {
                    operation::apply(self, part.name(), &assignment.task, report, &mut changes);
                }
            }
            Task::AcceptLease(_) | Task::StopWitnessing { .. } => {
                fence::apply(self, name, &assignment.task, report, &mut changes)
            }
            Task::Clean(..) | Task::RemoveReplica => operation::cleanup::apply(self, assignment, report, &mut changes),
            Task::Measure => {
                if let Some(usage) = report.usage {
                    let was_unused = !assignment.parts[0].subject.volume.is_initialized;
                    self.record_usage(
                        name,
                        Usage { was_unused, after_loss: self.total_loss_at, ..usage },
                        &mut changes,
                    );
                }
            }
            Task::Survey => {}
        }

        if report.is_damaged {
            backups::verification::record_damage(self, assignment, report, &mut changes);
        }
        self.record_generations(assignment, report, &mut changes);
        self.record_disk_fault(assignment, report, &mut changes);

        changes.records.retain(|name, record| *record != self.records[name]);
        changes
    }

    /// Notes that the disk of a volume's own node has failed, or has recovered. Any task can find a fault, but only a
    /// measurement is certain to have checked the disk, so only that ends one.
    fn record_disk_fault(&self, assignment: &Assignment, report: &Report, changes: &mut Changes) {
        if report.disk_fault.is_none() && report.usage.is_none() {
            return;
        }

        for name in assignment.parts.iter().map(Part::name) {
            let Some(volume) = self.volumes.get(name) else { continue };
            if assignment.node.as_ref() != Some(&volume.node) {
                continue;
            }

            if let Some(fault) = &report.disk_fault
                && self.records[name].disk_fault.is_none()
            {
                changes.warn(name, "VolumeDiskFailed", format!("The volume's disk on node {} {fault}", volume.node));
            }
            changes.edit(self, name).disk_fault.clone_from(&report.disk_fault);
        }
    }

    /// Raises the generations of current directories. That of a new copy counts only from its commit.
    fn record_generations(&self, assignment: &Assignment, report: &Report, changes: &mut Changes) {
        for part in &assignment.parts {
            let name = part.name();
            let Some(generation) = report.generations.get(name) else { continue };
            let record = changes.edit(self, name);

            let is_on_node = self.volumes.get(name).map(|volume| &volume.node) == assignment.node.as_ref();
            let is_being_replaced =
                record.operation.as_ref().is_some_and(|operation| operation.phase >= Phase::Installing);
            // The operator has accepted another directory since the task was planned.
            let was_reset = record.generation.is_none() && part.subject.volume.generation.is_some();

            if is_on_node && !is_being_replaced && !was_reset {
                record.generation = record.generation.max(Some(*generation));
            }
        }
    }

    /// Stores a measurement unless it is nearly the same as the last one. Warns when the volume first exceeds its size.
    fn record_usage(&self, name: &str, usage: Usage, changes: &mut Changes) {
        let previous = self.records[name].usage;
        let was_over = previous.is_some_and(|old| old.is_over());
        let is_close = previous.is_some_and(|old| {
            Usage { bytes: usage.bytes, ..old } == usage
                && old.bytes.abs_diff(usage.bytes) <= old.bytes / USAGE_STEP_DIVISOR
        });

        if was_over != usage.is_over() || !is_close {
            changes.edit(self, name).usage = Some(usage);
        }
        if !usage.is_missing {
            changes.edit(self, name).is_unconfirmed = false;
        }
        if usage.is_over() && !was_over {
            changes.warn(name, "VolumeSizeExceeded", health::over_size(&usage).to_string());
        }
    }
}
