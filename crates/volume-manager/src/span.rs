//! The tracing span of a volume task, which is the same on the leader and on the task's node.

use tracing::{Span, warn_span};
use volume_core::{Task, VolumeRef};

/// Returns the span of a task. A task with several volumes is named after its first.
pub(crate) fn of_task(task: &Task, volume: &VolumeRef) -> Span {
    let kind = match task {
        Task::Backup { .. } => "backup",
        Task::Verify { .. } => "verify",
        Task::List => "list",
        Task::Forget(_) => "forget",
        Task::HandOver => "hand-over",
        Task::Destroy(_) => "destroy",
        Task::Measure => "measure",
        Task::Survey => "survey",
        Task::Send { .. } => "send",
        Task::Restore(..) => "restore",
        Task::Install(_) => "install",
        Task::InstallDump(..) => "install-dump",
        Task::Adopt(..) => "adopt",
        Task::Clean(..) => "clean",
        Task::AcceptLease(_) => "accept-lease",
        Task::StopWitnessing { .. } => "stop-witnessing",
        Task::Replicate { .. } => "replicate",
        Task::Promote(_) => "promote",
        Task::RemoveReplica => "remove-replica",
    };
    named(kind, volume)
}

pub(crate) fn named(kind: &str, volume: &VolumeRef) -> Span {
    // The receiver of a move knows only the handle.
    let volume = if volume.name.is_empty() { &volume.handle } else { &volume.name };

    // With a parent, a task that the leader runs itself would show this span twice.
    warn_span!(parent: None, "volume_task", %volume, task = %kind)
}
