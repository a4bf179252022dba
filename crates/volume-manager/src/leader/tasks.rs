//! The tasks that the leader has started, and the limits on starting more.

use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use volume_core::{Assignment, Report, STATE, Task};

/// A backup that has run for this long no longer holds up those of other namespaces.
const SLOW_BACKUP: Duration = Duration::from_secs(15);

/// Work that runs beside the actor, and wakes it when it ends. Dropping it stops the work.
pub(super) struct Background<T> {
    result: oneshot::Receiver<T>,
    _abort: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> Background<T> {
    pub(super) fn spawn(ended: watch::Sender<()>, work: impl Future<Output = T> + Send + 'static) -> Self {
        let (done, result) = oneshot::channel();
        let task = tokio::spawn(async move {
            // The receiver is gone if the work was stopped.
            let _ = done.send(work.await);
            ended.send_replace(());
        });

        Self { result, _abort: AbortOnDropHandle::new(task) }
    }

    /// Returns the result once the work has ended. Do not call it again afterwards.
    pub(super) fn poll(&mut self, on_panic: impl FnOnce() -> T) -> Option<T> {
        match self.result.try_recv() {
            Ok(result) => Some(result),
            Err(oneshot::error::TryRecvError::Empty) => None,
            Err(oneshot::error::TryRecvError::Closed) => Some(on_panic()),
        }
    }
}

/// A task that a node is running.
pub(super) struct Running {
    pub(super) assignment: Assignment,
    pub(super) started: Instant,
    work: Background<Report>,
    /// The result, until it is stored.
    report: Option<Report>,
}

impl Running {
    pub(super) fn new(assignment: Assignment, work: Background<Report>) -> Self {
        Self { assignment, started: Instant::now(), work, report: None }
    }

    /// Returns the result if the task has ended.
    pub(super) fn report(&mut self) -> Option<Report> {
        if self.report.is_none() {
            self.report = self.work.poll(|| Report::failed("internal error"));
        }
        self.report.clone()
    }
}

/// Tasks that compete for a node's memory or disk.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskClass {
    Backup,
    Measurement,
    Copy,
    /// Separate from first copies, so that a large new volume does not let the other replicas fall behind.
    Refresh,
    PeerUpkeep,
    /// Separate from the peers', so that an outage of S3 does not hold those up.
    BucketUpkeep,
    Unlimited,
}

impl TaskClass {
    fn of(assignment: &Assignment) -> Self {
        let first = &assignment.parts[0];
        // The state is small, and must not wait for a large volume.
        if first.name() == STATE {
            return Self::Unlimited;
        }

        let is_on_peer = first.repository.as_ref().is_some_and(|repository| repository.location.peer().is_some());
        match assignment.task {
            Task::Backup { .. } | Task::Verify { .. } => Self::Backup,
            Task::Measure => Self::Measurement,
            Task::Replicate { last_of: None, .. } if first.subject.volume.capture == 0 => Self::Copy,
            Task::Replicate { last_of: None, .. } => Self::Refresh,
            Task::Send { is_last: false, .. } | Task::Restore(..) | Task::HandOver => Self::Copy,
            Task::List | Task::Forget(_) | Task::Destroy(_) if is_on_peer => Self::PeerUpkeep,
            Task::List | Task::Forget(_) | Task::Destroy(_) => Self::BucketUpkeep,
            _ => Self::Unlimited,
        }
    }

    fn max_per_node(self) -> usize {
        match self {
            Self::Measurement => 1,
            Self::Copy => 2,
            Self::Backup | Self::Refresh | Self::PeerUpkeep | Self::BucketUpkeep => 4,
            Self::Unlimited => usize::MAX,
        }
    }
}

/// Returns whether a task may start beside those that are running.
pub(super) fn has_capacity(running: &[Running], new: &Assignment) -> bool {
    if running.iter().any(|task| task.assignment.conflicts_with(new)) {
        return false;
    }

    let class = TaskClass::of(new);
    let is_rival = |task: &&Running| task.assignment.node == new.node && TaskClass::of(&task.assignment) == class;
    let rivals: Vec<&Running> = running.iter().filter(is_rival).collect();

    // Backups take turns, which keeps a node small. A slow hook or link must not stop other users' backups, though.
    let has_turn =
        |task: &&Running| namespace(&task.assignment) == namespace(new) || task.started.elapsed() < SLOW_BACKUP;
    if class == TaskClass::Backup && rivals.iter().any(has_turn) {
        return false;
    }

    rivals.len() < class.max_per_node()
}

fn namespace(assignment: &Assignment) -> &str {
    &assignment.parts[0].subject.volume.namespace
}

#[cfg(test)]
mod tests {
    use volume_core::{Location, Part, Subject, VolumeRef};

    use super::*;

    /// Parses `TASK NODE NAMESPACE VOLUME...`.
    fn assignment(text: &str) -> Assignment {
        let words: Vec<&str> = text.split_whitespace().collect();
        let task = match words[0] {
            "backup" => Task::Backup { location: Location::Peer("peer".into()), pin: None, requests: 0 },
            "measure" => Task::Measure,
            "copy" => Task::HandOver,
            "refresh" => Task::Replicate { to: "peer".into(), last_of: None },
            other => panic!("unknown task {other}"),
        };

        let part = |name: &&str| {
            let volume = VolumeRef { name: (*name).into(), namespace: words[2].into(), ..VolumeRef::default() };
            Part { subject: Subject { volume, ..Subject::default() }, repository: None, backup_requests: 0 }
        };
        Assignment { node: Some(words[1].into()), task, parts: words[3..].iter().map(part).collect(), grounds: None }
    }

    fn start(text: &str) -> Running {
        let task = tokio::spawn(std::future::pending());
        Running::new(
            assignment(text),
            Background { result: oneshot::channel().1, _abort: AbortOnDropHandle::new(task) },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_wait_only_for_their_rivals() {
        let state = format!("backup n1 a {STATE}");

        for (running, elapsed, new, starts) in [
            ("backup n1 a data wal", SLOW_BACKUP, "copy n2 a wal", false),
            ("backup n1 a v", Duration::ZERO, "backup n2 a new", true),
            ("backup n1 a v", Duration::ZERO, "copy n1 a new", true),
            ("backup n1 a v", Duration::ZERO, &state, true),
            ("backup n1 a v", Duration::ZERO, "refresh n1 a v", true),
            ("refresh n1 a data wal", Duration::ZERO, "refresh n1 a wal", false),
            ("backup n1 a v", Duration::ZERO, "backup n1 b new", false),
            ("backup n1 a v", SLOW_BACKUP, "backup n1 b new", true),
            ("backup n1 a v", SLOW_BACKUP, "backup n1 a new", false),
            ("backup n1 a v, backup n1 b w, backup n1 c x, backup n1 d y", SLOW_BACKUP, "backup n1 e new", false),
            ("measure n1 a v", SLOW_BACKUP, "measure n1 b new", false),
            ("copy n1 a v", Duration::ZERO, "copy n1 a new", true),
            ("copy n1 a v, copy n1 a w", SLOW_BACKUP, "copy n1 b new", false),
        ] {
            let tasks: Vec<Running> = running.split(',').map(start).collect();
            tokio::time::advance(elapsed).await;

            assert_eq!(has_capacity(&tasks, &assignment(new)), starts, "{new} beside {running} after {elapsed:?}");
        }
    }
}
