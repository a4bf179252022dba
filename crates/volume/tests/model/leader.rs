//! Carries out the planner's steps, with delays, crashes and lost results.

use std::cell::Cell;

use rand::RngExt;
use volume::Request;
use volume_core::deletion::{Grounds, Permit};
use volume_core::{Assignment, Changes, Cluster, Lane, Node, Phase, Placement, Report, Step, Task};
use volume_data::job::Job;

use crate::checks::Scope;
use crate::faults::Fault;
use crate::host::Machine;
use crate::world::World;

/// Pods can run on any reachable member that is ready, and neither leaving nor cordoned.
pub(crate) struct Anywhere<'a>(pub(crate) &'a Cluster);

impl Placement for Anywhere<'_> {
    fn choose_node(&self, volume: &str, requested: Option<&str>) -> Result<String, String> {
        let is_usable =
            |node: &&Node| node.down_for.is_none() && !node.is_not_ready && !node.is_leaving && !node.is_cordoned;
        let is_wanted =
            |node: &&Node| requested.map_or(node.name != self.0.volumes[volume].node, |name| node.name == name);

        let chosen = self
            .0
            .nodes
            .iter()
            .filter(is_usable)
            .filter(is_wanted)
            .min_by_key(|node| self.0.avoids(volume, &node.name));
        chosen.map(|node| node.name.clone()).ok_or_else(|| "no node fits".to_owned())
    }
}

impl World {
    /// Runs one pass of the leader.
    pub(crate) fn lead(&mut self) {
        for assignment in std::mem::take(&mut self.running) {
            if !self.state.cluster.still_wants(&assignment) {
                continue;
            }
            if self.fault(0.2) {
                self.running.push(assignment);
                continue;
            }

            let report = self.dispatch(&assignment);
            if self.fault(0.1) {
                // The leader has died. The next one starts with a write.
                self.note("lost", "its result");
                self.state.cluster.revision += 1;
            } else {
                self.save(self.state.cluster.apply(&assignment, &report));
                self.note_backup(&assignment, &report);
            }
        }

        for name in self.state.cluster.records.keys().cloned().collect::<Vec<_>>() {
            for lane in Lane::ALL {
                self.advance(&name, lane);
            }
        }
    }

    fn note_backup(&mut self, assignment: &Assignment, report: &Report) {
        if let Some(image) = &mut self.image
            && matches!(assignment.task, Task::Backup { .. })
            && report.error.is_none()
        {
            let later = assignment.parts.iter().filter(|part| part.subject.volume.revision > image.revision);
            image.superseded.extend(later.map(|part| part.name().to_owned()));
        }
    }

    fn advance(&mut self, name: &str, lane: Lane) {
        let cluster = &mut self.state.cluster;
        if let Some(volume) = cluster.volumes.get_mut(name) {
            let is_missing = cluster.records[name].usage.is_some_and(|usage| usage.is_missing);
            volume.is_measurement_due = self.rng.random_bool(if is_missing { 0.3 } else { 0.05 });
            volume.is_refresh_due = self.rng.random_bool(0.12);
        }

        match cluster.next(name, lane, &Anywhere(cluster)) {
            Step::Wait => {}
            Step::Save(changes) => self.save(changes),
            Step::Forget => drop(cluster.records.remove(name)),
            Step::Hold(hold) => {
                let volume = cluster.volumes.get_mut(name).unwrap();
                volume.hold = hold.map(str::to_owned);
                volume.is_initialized |= hold == Some("Moving");
            }
            Step::Place(node, hold) => {
                let volume = cluster.volumes.get_mut(name).unwrap();
                volume.node = node;
                volume.hold = hold.map(str::to_owned);
                volume.is_initialized = true;
                self.refresh();
            }
            Step::StopPods(except) => {
                let is_move =
                    cluster.records[name].operation.as_ref().is_some_and(|operation| operation.origin.is_none());
                let app =
                    self.state.apps.iter_mut().find(|app| app.volumes.iter().any(|volume| volume == name)).unwrap();
                let is_stuck = app.node.as_ref().is_some_and(|node| self.faults.get(node) == Some(&Fault::DeadRuntime));

                if is_move && except.is_none() && is_stuck {
                    app.is_terminating = true;
                } else {
                    app.node.take_if(|node| Some(&*node) != except.as_ref());
                }
                self.refresh();
            }
            Step::Run(assignment) => {
                if !self.running.iter().any(|other| other.conflicts_with(&assignment)) {
                    self.running.push(*assignment);
                }
            }
        }
    }

    pub(crate) fn save(&mut self, changes: Changes) {
        for event in &changes.events {
            self.note(event.reason, format_args!("{}: {}", event.volume, event.message));
        }

        for app in &self.state.apps.clone() {
            let operations = app.volumes.iter().filter_map(|name| changes.records.get(name)?.operation.as_ref());
            for operation in
                operations.filter(|operation| operation.origin.is_some() && operation.phase >= Phase::Installing)
            {
                self.truth.latest.remove(&app.name);
                self.on_replacement(app, operation);

                let is_warned = operation.caveat.as_ref().is_some_and(|caveat| caveat.contains("same instant"));
                if is_warned || operation.adopts.is_some() {
                    self.truth.excused.insert(app.name.clone());
                }
            }
        }

        for (name, new) in &changes.records {
            let Some(old) = self.state.cluster.records.get(name) else { continue };
            let is_committed = new.losses.last() != old.losses.last() && new.operation.is_some();
            let has_left = old.replica.as_ref().zip(new.replica.as_ref()).is_some_and(|(old, new)| {
                old.node != new.node
                    && self.has(&old.node, Fault::FullDisk)
                    && self.state.cluster.avoids(name, &old.node)
            });

            if is_committed && old.disk_fault.is_some() {
                self.note("failover from a broken disk", name);
            } else if has_left {
                self.note("replica left a full disk", name);
            }
        }

        self.has_changed |= !changes.records.is_empty();
        self.state.cluster.records.extend(changes.records);
        self.state.cluster.revision += 1;
    }

    fn dispatch(&mut self, assignment: &Assignment) -> Report {
        let permit = match &assignment.grounds {
            None => None,
            Some(Grounds::Ordered(order)) => Some(Permit::from(*order)),
            Some(Grounds::Redundant(witness)) => match witness.confirm(&self.execute(&witness.query(assignment), None))
            {
                Ok(permit) => Some(permit),
                Err(unconfirmed) => return unconfirmed.into(),
            },
        };

        let is_numbered = matches!(
            assignment.task,
            Task::Send { .. }
                | Task::Restore(..)
                | Task::Install(_)
                | Task::Adopt(..)
                | Task::Clean(..)
                | Task::AcceptLease(_)
                | Task::StopWitnessing { .. }
                | Task::Replicate { .. }
                | Task::Promote(_)
                | Task::RemoveReplica
        );
        if is_numbered {
            self.sent.push((assignment.clone(), permit.clone()));
        }
        self.execute(assignment, permit)
    }

    /// Runs a task on its node, and checks that it has lost nothing.
    pub(crate) fn execute(&mut self, assignment: &Assignment, permit: Option<Permit>) -> Report {
        if assignment.node.as_ref().is_some_and(|node| !self.state.cluster.is_up(node)) {
            return Report::failed("unreachable");
        }

        if let Some(report) = self.probe(assignment) {
            return report;
        }

        let calls = if self.fault(0.15) { self.rng.random_range(0..5) } else { usize::MAX };
        let serial = self.unique();

        if let (Task::Backup { .. }, Some(node)) = (&assignment.task, &assignment.node) {
            self.tolerate_backup(node, assignment.parts[0].name());
        }

        let run = |world: &mut Self| {
            let machine = world.machine(assignment, serial, calls);
            let report = machine.run(permit);
            if machine.has_killed.get() {
                world.kill_containers(assignment);
            }

            let task = format!("{:?}", assignment.task);
            let (kind, details) = task.split_at(task.find([' ', '(']).unwrap_or(task.len()));
            let parts: Vec<_> = assignment
                .parts
                .iter()
                .map(|part| (part.name(), part.repository.as_ref().map(|one| one.location.to_string())))
                .collect();
            world.note(
                kind,
                format_args!("#{serial} {details:.60} {parts:?} on {:?}: {:?}", assignment.node, report.error),
            );
            report
        };

        match assignment.task {
            Task::List
            | Task::Measure
            | Task::AcceptLease(_)
            | Task::StopWitnessing { .. }
            | Task::Replicate { last_of: None, .. }
            | Task::Verify { .. } => run(self),
            Task::Backup { .. } | Task::Forget(_) | Task::HandOver | Task::Destroy(_) => {
                self.forbid_loss(Scope::Backups, run)
            }
            _ => self.forbid_loss(Scope::Volumes, run),
        }
    }

    pub(crate) fn machine<'a>(&'a self, assignment: &'a Assignment, serial: u64, calls: usize) -> Machine<'a> {
        Machine {
            world: self,
            assignment,
            serial,
            calls_left: Cell::new(calls),
            job: Job::default(),
            has_killed: Cell::new(false),
        }
    }
}

impl Machine<'_> {
    pub(crate) fn run(&self, permit: Option<Permit>) -> Report {
        let assignment = self.assignment;
        let subjects = assignment.parts.iter().map(|part| part.subject.clone()).collect();

        volume::run(self, &Request { task: assignment.task.clone(), subjects, permit })
    }
}
