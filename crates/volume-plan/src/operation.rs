//! Moves and restores. Both give a node a complete copy, stop the pods, and then record the new copy as the current one.
//!
//! No pod can use the new copy before that write, and none can use the old one after it. An operation can therefore be
//! abandoned at any earlier point without losing a write.

use crate::facts::{Facts, Volume};
use crate::record::{Cleanup, CleanupKind, Location, Operation, Origin, Outcome, Phase, Record};
use crate::step::{Event, Report, Step, Task};
use crate::values::age;
use api::kinds::storage_class::{HOLD_MOVING, HOLD_RESTORING};

/// An operation is abandoned after this many consecutive failures.
const FAILURES_MAX: u32 = 5;

/// Seconds before a failed step is repeated, for each failure so far.
const RETRY_DELAY: i64 = 2;

/// Seconds for which a node may be unreachable while the pods still run.
const COPYING_TIMEOUT: i64 = 300;

/// Seconds for which a node may be unreachable while the pods are stopped.
const STOPPED_TIMEOUT: i64 = 20;

/// Seconds between automatic restores that fail.
const AUTOMATIC_RETRY: i64 = 60;

/// Maximum pending cleanups. Each operation adds up to two, which stay for as long as their node is away.
const CLEANUPS_MAX: usize = 64;

pub(crate) fn next(record: &Record, facts: &Facts<'_>, volume: &Volume) -> Option<Step> {
    let Some(operation) = &record.operation else {
        let hold = volume.source.as_ref().map(|_| HOLD_RESTORING);
        return hold_step(volume, hold).or_else(|| start_automatically(record, facts, volume));
    };
    if let Some(why) = obstacle(operation, facts) {
        return Some(aborted(record, facts.now, &why));
    }
    let Operation { number, from, to, origin, .. } = operation.clone();
    let run = |node: String, task: Task| match facts.is_up(&node)
        && facts.is_up(&operation.to)
        && facts.may_retry(operation.retry_at)
    {
        true => Step::Run(node, task),
        false => Step::Wait,
    };
    let hold = Some(if origin.is_some() { HOLD_RESTORING } else { HOLD_MOVING });
    Some(match (operation.phase, origin) {
        (Phase::Copying, None) => run(from, Task::Send { operation: number, to, is_last: false }),
        (Phase::Copying, Some(origin)) => run(to, Task::Restore(number, origin)),
        (Phase::Stopping, _) if volume.waits_for_others && volume.hold.is_none() => Step::Wait,
        (Phase::Stopping, _) if volume.hold.as_deref() != hold => Step::Hold(hold),
        // The pods of a new volume are waiting for its data, and have not started.
        (Phase::Stopping, _) if !volume.pod_nodes.is_empty() && volume.source.is_none() => Step::StopPods(None),
        (Phase::Stopping, None) => run(from, Task::Send { operation: number, to, is_last: true }),
        (Phase::Stopping, Some(_)) => {
            let operation = Some(Operation { phase: Phase::Installing, ..operation.clone() });
            Step::Save(Box::new(Record { operation, ..record.clone() }), None)
        }
        (Phase::Installing, _) => run(to, Task::Install(number)),
        (Phase::Finishing, _) if volume.node != to || volume.hold.is_some() => Step::Place(to),
        // The scheduler may have placed a pod just before it saw the hold.
        (Phase::Finishing, _) if volume.pod_nodes.iter().any(|node| *node != to) => Step::StopPods(Some(to)),
        (Phase::Finishing, _) => finished(record, operation, facts),
    })
}

fn hold_step(volume: &Volume, hold: Option<&'static str>) -> Option<Step> {
    (volume.hold.as_deref() != hold).then_some(Step::Hold(hold))
}

/// Returns why an operation cannot continue.
fn obstacle(operation: &Operation, facts: &Facts<'_>) -> Option<String> {
    let timeout = if operation.phase == Phase::Copying { COPYING_TIMEOUT } else { STOPPED_TIMEOUT };
    let needs_source = operation.origin.is_none() && operation.phase < Phase::Installing;
    let mut needed = [&operation.to].into_iter().chain(needs_source.then_some(&operation.from));
    if operation.phase == Phase::Finishing {
        None
    } else if operation.failures >= FAILURES_MAX {
        operation.failure.clone()
    } else if operation.is_failover && operation.phase < Phase::Installing && facts.is_up(&operation.from) {
        Some(format!("node {} is back, and its copy stays current", operation.from))
    } else {
        needed.find(|node| facts.is_down_for(node, timeout)).map(|node| format!("node {node} is unreachable"))
    }
}

/// Starts a restore into a new volume, after a total loss, or after the volume's node has died.
fn start_automatically(record: &Record, facts: &Facts<'_>, volume: &Volume) -> Option<Step> {
    let is_up = facts.is_up(&volume.node);
    let is_in_s3 = record.backups().any(|(target, _)| matches!(target.location, Location::S3(_)));
    let usage = record.usage.filter(|usage| is_up && usage.after_loss == facts.total_loss_at);
    let is_recovering = facts.total_loss_at > record.recovered && is_in_s3;
    if facts.total_loss_at > record.recovered && (!is_in_s3 || usage.is_some_and(|usage| !usage.is_missing)) {
        return Some(Step::Save(Box::new(Record { recovered: facts.total_loss_at, ..record.clone() }), None));
    }
    let is_missing = usage.is_some_and(|usage| usage.is_missing);
    let is_lost = is_recovering && (is_missing || facts.node(&volume.node).is_none());
    let is_failover = facts.policy.restore_after.zip(volume.lost_for).is_some_and(|(after, lost)| lost >= after);
    let may_start =
        record.outcome.as_ref().is_none_or(|last| last.is_success || facts.has_passed(last.at, AUTOMATIC_RETRY));
    if !may_start || !(is_lost || is_failover || volume.source.is_some()) {
        return None;
    }
    let mut new = record.clone();
    let started = volume.source.clone().unwrap_or_else(|| record.origin(facts, "")).and_then(|origin| {
        let to = if is_up { volume.node.clone() } else { (facts.choose_node)()? };
        new.start(facts, to, Some(origin), volume.source.is_none() && !is_up)
    });
    let event = started.unwrap_or_else(|why| {
        let message = format!("Cannot restore the volume: {why}");
        new.outcome =
            Some(Outcome { number: facts.revision, at: facts.now, is_success: false, message: message.clone() });
        Event::warning("VolumeRestoreFailed", message)
    });
    Some(Step::Save(Box::new(new), Some(event)))
}

pub(crate) fn aborted(record: &Record, now: i64, why: &str) -> Step {
    let mut new = record.clone();
    let event = new.abort(now, why);
    Step::Save(Box::new(new), event)
}

fn finished(record: &Record, operation: &Operation, facts: &Facts<'_>) -> Step {
    let Operation { number, from, to, .. } = operation;
    let (event, kind) = match &operation.origin {
        None => (
            Event::normal("VolumeMoved", format!("Moved the volume from node {from} to node {to}")),
            CleanupKind::Moved,
        ),
        Some(origin) => {
            let message = format!("Restored the volume on node {to} from {}", describe(origin, facts.now));
            (Event { is_warning: operation.is_failover, reason: "VolumeRestored", message }, CleanupKind::SetAside)
        }
    };
    let outcome = Some(Outcome { number: *number, at: facts.now, is_success: true, message: event.message.clone() });
    let mut new = Record { operation: None, outcome, usage: None, recovered: facts.total_loss_at, ..record.clone() };
    if from != to {
        new.add_cleanup(from, *number, kind);
    }
    Step::Save(Box::new(new), Some(event))
}

fn describe(origin: &Origin, now: i64) -> String {
    let time = jiff::Timestamp::from_second(origin.time).unwrap_or_default();
    format!("the backup of {time} ({} old) on {}", age(now - origin.time), origin.location)
}

pub(crate) fn apply(record: &mut Record, task: &Task, report: &Report, now: i64) -> Option<Event> {
    let (number, phase, next) = match *task {
        Task::Send { operation, is_last: false, .. } | Task::Restore(operation, _) => {
            (operation, Phase::Copying, Phase::Stopping)
        }
        Task::Send { operation, .. } => (operation, Phase::Stopping, Phase::Installing),
        Task::Install(operation) => (operation, Phase::Installing, Phase::Finishing),
        _ => return None,
    };
    let operation =
        record.operation.as_mut().filter(|operation| (operation.number, operation.phase) == (number, phase))?;
    operation.failure.clone_from(&report.error);
    if report.error.is_some() {
        operation.failures += 1;
        operation.retry_at = now + RETRY_DELAY * i64::from(operation.failures);
        return None;
    }
    (operation.phase, operation.failures) = (next, 0);
    if let Some((origin, backup)) = operation.origin.as_mut().zip(report.restored.as_ref()) {
        (origin.id, origin.time) = (backup.id.clone(), backup.time);
    }
    None
}

impl Record {
    /// Selects the backup whose ID starts with `id`. An empty `id` selects the newest one that is available, and prefers
    /// repositories without a failed verification.
    ///
    /// # Errors
    /// Returns why no backup is available.
    pub fn origin(&self, facts: &Facts<'_>, id: &str) -> Result<Origin, String> {
        let matching = || self.backups().filter(|(_, backup)| backup.id.starts_with(id));
        let available = matching().filter(|(target, _)| facts.reaches(&target.location));
        match (
            available.max_by_key(|(target, backup)| (target.verify_failure.is_none(), backup.time)),
            matching().next(),
        ) {
            (Some((target, backup)), _) => Ok(Origin {
                repository: self.repository.clone(),
                location: target.location.clone(),
                id: if id.is_empty() { String::new() } else { backup.id.clone() },
                time: backup.time,
            }),
            (None, Some((target, _))) => Err(format!("the backups are on {}, which is unavailable", target.location)),
            (None, None) if id.is_empty() => Err("it has no backup".into()),
            (None, None) => Err(format!("it has no backup {id}")),
        }
    }

    /// Starts a move to a node, or with an `origin`, a restore on it.
    ///
    /// # Errors
    /// Returns why it cannot start.
    pub fn start(
        &mut self,
        facts: &Facts<'_>,
        to: String,
        origin: Option<Origin>,
        is_failover: bool,
    ) -> Result<Event, String> {
        let from = facts.volume.as_ref().ok_or("the volume no longer exists")?.node.clone();
        if self.operation.is_some() {
            return Err("it is already being moved or restored; wait, or run `mesh volume cancel`".into());
        }
        if !facts.is_up(&to) {
            return Err(format!("node {to} is not a reachable member"));
        }
        let event = match &origin {
            Some(origin) => Event::normal(
                "RestoringVolume",
                format!("Restoring the volume on node {to} from {}", describe(origin, facts.now)),
            ),
            None if from == to => return Err(format!("it is already on node {to}")),
            None if !facts.is_up(&from) => {
                return Err(format!("node {from} is unreachable; use `mesh volume restore` instead"));
            }
            None => Event::normal("MovingVolume", format!("Moving the volume from node {from} to node {to}")),
        };
        let number = facts.revision.max(self.outcome.as_ref().map_or(0, |last| last.number + 1));
        self.operation = Some(Operation { number, from, to, origin, is_failover, ..Operation::default() });
        Ok(event)
    }

    /// Abandons the operation at an operator's request.
    ///
    /// # Errors
    /// Fails if there is none, or if it is about to finish.
    pub fn cancel(&mut self, facts: &Facts<'_>) -> Result<(), String> {
        match &self.operation {
            None => Err("it is not being moved or restored".into()),
            Some(one) if one.phase == Phase::Finishing || one.phase == Phase::Installing && facts.is_up(&one.to) => {
                Err("the operation is about to finish".into())
            }
            Some(_) => {
                self.abort(facts.now, "it was cancelled");
                Ok(())
            }
        }
    }

    fn abort(&mut self, now: i64, why: &str) -> Option<Event> {
        let Operation { number, from, to, origin, phase, .. } = self.operation.take()?;
        self.add_cleanup(&from, number, CleanupKind::Reattach);
        if to != from {
            // The new node may have installed its copy already.
            self.add_cleanup(
                &to,
                number,
                if phase >= Phase::Installing { CleanupKind::SetAside } else { CleanupKind::Discard },
            );
        }
        let event = match origin {
            None => Event::warning(
                "VolumeMoveFailed",
                format!("The volume stays on node {from}, and was not moved to {to}: {why}"),
            ),
            Some(_) => {
                Event::warning("VolumeRestoreFailed", format!("The volume was not restored on node {to}: {why}"))
            }
        };
        self.outcome = Some(Outcome { number, at: now, is_success: false, message: event.message.clone() });
        Some(event)
    }

    fn add_cleanup(&mut self, node: &str, operation: u64, kind: CleanupKind) {
        // A later cleanup of these kinds also covers the earlier ones, so repeated failures add nothing.
        let is_repeat = |one: &Cleanup| one.node == node && one.kind == kind && kind != CleanupKind::Moved;
        if let Some(last) = self.cleanups.iter_mut().rfind(|one| one.node == node).filter(|one| is_repeat(one)) {
            last.operation = operation;
            return;
        }
        if self.cleanups.len() >= CLEANUPS_MAX {
            self.cleanups.remove(0);
        }
        self.cleanups.push(Cleanup { node: node.to_owned(), operation, kind, retry_at: 0 });
    }
}
