//! The next step for a volume, and how its result changes the record.

use serde::{Deserialize, Serialize};

use crate::facts::{Facts, Volume};
use crate::record::{Backup, CleanupKind, Location, Origin, Record, Usage};
use crate::{backups, operation};

/// Seconds before a failed cleanup is repeated.
const CLEANUP_RETRY: i64 = 10;

/// A change of usage below this fraction is not worth a write.
const USAGE_STEP_DIVISOR: u64 = 20;

/// What to do next for a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until something changes or time passes.
    Wait,
    /// Store this record, unless it has changed in the meantime, and then record the Event.
    Save(Box<Record>, Option<Event>),
    /// Delete the record.
    Forget,
    /// Set or clear the annotation that keeps new pods from using the volume.
    Hold(Option<&'static str>),
    /// Point the PersistentVolume at this node, and clear its hold and its source.
    Place(String),
    /// Evict the volume's pods, except those on the given node. Delete those on unreachable nodes by force.
    StopPods(Option<String>),
    /// Run a task on a node, and pass its result to [`Record::apply`].
    Run(String, Task),
}

/// Work for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Task {
    /// Take a backup, and remove the expired ones.
    Backup {
        /// The repository.
        location: Location,
        /// The VolumeSnapshotContent that the backup is for.
        pin: Option<String>,
        /// The value of [`Record::backup_requests`].
        requests: u64,
    },
    /// Verify a repository, and prune it.
    Verify {
        /// The repository.
        location: Location,
        /// Whether to read all data rather than a sample.
        is_full: bool,
        /// The value of [`Record::verify_requests`].
        requests: u64,
    },
    /// Delete a repository. The leader runs it, because the volume may be gone.
    Destroy(Location),
    /// Apply the volume's size limit, and measure its usage.
    Measure,
    /// Copy the volume to another node.
    Send {
        /// The operation's number.
        operation: u64,
        /// The receiving node.
        to: String,
        /// Whether to detach the volume first, so that the copy is exact.
        is_last: bool,
    },
    /// Restore a backup next to the volume's directory.
    Restore(u64, Origin),
    /// Make the copy that this operation received the volume's directory.
    Install(u64),
    /// Finish an earlier operation.
    Clean(u64, CleanupKind),
}

/// The result of a task. It is sent as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// Why it failed.
    pub error: Option<String>,
    /// The repository's backups, if they could be listed.
    pub backups: Option<Vec<Backup>>,
    /// The backup that was restored.
    pub restored: Option<Backup>,
    /// How long the pods were paused.
    pub pause_millis: u64,
    /// The measurement.
    pub usage: Option<Usage>,
    /// The paths of the copies that were set aside.
    pub set_aside: Vec<String>,
}

/// An Event about the volume's claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Whether its type is `Warning`.
    pub is_warning: bool,
    /// The reason, in CamelCase.
    pub reason: &'static str,
    /// The message.
    pub message: String,
}

impl Event {
    /// Creates a `Normal` Event.
    #[must_use]
    pub fn normal(reason: &'static str, message: String) -> Self {
        Self { is_warning: false, reason, message }
    }

    /// Creates a `Warning` Event.
    #[must_use]
    pub fn warning(reason: &'static str, message: String) -> Self {
        Self { is_warning: true, reason, message }
    }
}

impl Task {
    /// Returns whether it is part of a move or a restore. Those interrupt the other tasks.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        matches!(self, Self::Send { .. } | Self::Restore(..) | Self::Install(_) | Self::Clean(..))
    }

    /// Returns the location of the repository that it uses.
    #[must_use]
    pub fn location(&self) -> Option<&Location> {
        match self {
            Self::Backup { location, .. } | Self::Verify { location, .. } | Self::Destroy(location) => Some(location),
            Self::Restore(_, origin) => Some(&origin.location),
            _ => None,
        }
    }
}

/// Returns the next step for a volume.
#[must_use]
pub fn next(record: &Record, facts: &Facts<'_>) -> Step {
    let Some(volume) = &facts.volume else { return next_for_deleted(record, facts) };
    let urgent = cleanup(record, facts).or_else(|| operation::next(record, facts, volume));
    urgent.or_else(|| backups::next(record, facts)).or_else(|| measurement(record, facts, volume)).unwrap_or(Step::Wait)
}

fn next_for_deleted(record: &Record, facts: &Facts<'_>) -> Step {
    if record.operation.is_some() {
        return operation::aborted(record, facts.now, "the volume was deleted");
    }
    // A node that has left keeps its directory. Only members can be told to set it aside.
    let is_done =
        record.targets.is_empty() && record.cleanups.iter().all(|cleanup| facts.node(&cleanup.node).is_none());
    cleanup(record, facts).or_else(|| backups::next(record, facts)).unwrap_or(if is_done {
        Step::Forget
    } else {
        Step::Wait
    })
}

/// Each node runs its cleanups in order.
fn cleanup(record: &Record, facts: &Facts<'_>) -> Option<Step> {
    let is_first =
        |index: usize| record.cleanups[..index].iter().all(|earlier| earlier.node != record.cleanups[index].node);
    let mut ready =
        record.cleanups.iter().enumerate().filter(|(index, one)| facts.is_up(&one.node) && is_first(*index));
    let (_, cleanup) = ready.find(|(_, cleanup)| facts.may_retry(cleanup.retry_at))?;
    Some(Step::Run(cleanup.node.clone(), Task::Clean(cleanup.operation, cleanup.kind)))
}

fn measurement(record: &Record, facts: &Facts<'_>, volume: &Volume) -> Option<Step> {
    let is_due = facts.is_measurement_due && record.operation.is_none() && facts.is_up(&volume.node);
    is_due.then(|| Step::Run(volume.node.clone(), Task::Measure))
}

impl Record {
    /// Applies the result of a task that `node` ran from `started` to `now`. The result of a task that no longer
    /// matches the record is ignored.
    pub fn apply(&mut self, node: &str, task: &Task, report: &Report, (started, now): (i64, i64)) -> Vec<Event> {
        let set_aside = |path: &String| {
            let message = format!(
                "Node {node} had another copy of the volume, which may contain later writes. It is now in {path}"
            );
            Event::warning("VolumeCopySetAside", message)
        };
        let mut events: Vec<Event> = report.set_aside.iter().map(set_aside).collect();
        events.extend(match task {
            Task::Backup { .. } | Task::Verify { .. } | Task::Destroy(_) => {
                backups::apply(self, task, report, (started, now))
            }
            Task::Send { .. } | Task::Restore(..) | Task::Install(_) => operation::apply(self, task, report, now),
            Task::Measure => report.usage.and_then(|usage| self.measured(usage)),
            Task::Clean(operation, kind) => self.cleaned((node, *operation, *kind), report, now),
        });
        events
    }

    fn cleaned(&mut self, cleanup: (&str, u64, CleanupKind), report: &Report, now: i64) -> Option<Event> {
        let index = self.cleanups.iter().position(|one| (one.node.as_str(), one.operation, one.kind) == cleanup)?;
        let Some(error) = &report.error else {
            self.cleanups.remove(index);
            return None;
        };
        self.cleanups[index].retry_at = now + CLEANUP_RETRY;
        Some(Event::warning(
            "VolumeCleanupFailed",
            format!("Node {} cannot finish a move or restore: {error}", cleanup.0),
        ))
    }

    fn measured(&mut self, usage: Usage) -> Option<Event> {
        let was_over = self.usage.is_some_and(|old| old.is_over());
        let is_close = |old: Usage| {
            Usage { bytes: usage.bytes, ..old } == usage
                && old.bytes.abs_diff(usage.bytes) <= old.bytes / USAGE_STEP_DIVISOR
        };
        if was_over != usage.is_over() || !self.usage.is_some_and(is_close) {
            self.usage = Some(usage);
        }
        (usage.is_over() && !was_over).then(|| Event::warning("VolumeSizeExceeded", crate::health::over_size(&usage)))
    }
}
