//! The ways in which a machine breaks while it stays reachable.

use rand::seq::IndexedRandom;
use volume_core::{Assignment, Report, Task};

use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The disk of the volumes returns errors.
    FailedDisk,
    /// It blocks. A task reports that, and still runs when the disk recovers.
    HungDisk,
    /// It has no room for a copy.
    FullDisk,
    /// The container runtime neither starts nor stops containers.
    DeadRuntime,
}

impl World {
    pub(crate) fn break_machine(&mut self, machine: &str) {
        if self.faults.contains_key(machine) {
            return;
        }

        let faults = [Fault::FailedDisk, Fault::HungDisk, Fault::FullDisk, Fault::DeadRuntime];
        let fault = *faults.choose(&mut self.rng).unwrap();
        self.faults.insert(machine.to_owned(), fault);
        self.note(&format!("{fault:?}"), machine);

        if !self.has_working_disk(machine) {
            self.truth.drained.clear();
        }
    }

    pub(crate) fn repair(&mut self, machine: &str) {
        if self.faults.remove(machine).is_none() {
            return;
        }
        self.note("repair", machine);

        let is_here = |assignment: &mut Assignment| assignment.node.as_deref() == Some(machine);
        for assignment in self.blocked.extract_if(.., is_here).collect::<Vec<_>>() {
            self.note("unblocked", "");
            self.execute(&assignment, None);
        }
    }

    pub(crate) fn has(&self, machine: &str, fault: Fault) -> bool {
        self.faults.get(machine) == Some(&fault)
    }

    pub(crate) fn has_working_disk(&self, machine: &str) -> bool {
        !self.has(machine, Fault::FailedDisk) && !self.has(machine, Fault::HungDisk)
    }

    pub(crate) fn can_store(&self, machine: &str) -> bool {
        self.has_working_disk(machine) && !self.has(machine, Fault::FullDisk)
    }

    /// Returns the report of a task that the probe of its node's disk ends.
    pub(crate) fn probe(&mut self, assignment: &Assignment) -> Option<Report> {
        let machine = assignment.node.as_deref().filter(|machine| !self.has_working_disk(machine))?;
        if matches!(assignment.task, Task::AcceptLease(_) | Task::Verify { .. }) {
            return None;
        }

        // Later tasks of the same volume wait for its lock, so only the first one gets as far as the disk.
        let is_first = self.blocked.iter().all(|other| other.node != assignment.node);
        if self.has(machine, Fault::HungDisk) && is_first && !matches!(assignment.task, Task::Backup { .. }) {
            self.blocked.push(assignment.clone());
        }

        self.note("disk fault", format_args!("{:.40} on {machine}", format!("{:?}", assignment.task)));
        Some(Report { disk_fault: Some("has failed".into()), ..Report::failed("the disk has failed") })
    }
}
