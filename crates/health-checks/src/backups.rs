//! The check of scheduled backups.

use admin_protocol::status::Status;
use cli_common::text::printable;
use health_types::groups;
use health_types::problem::BACKUPS;

use super::diagnostics::Diagnostics;
use super::{CheckResult, ok, problems, warn};

/// Warns about the problems of backups. Without problems, returns `None` unless this node knows of a backup
/// of the cluster's state.
pub(super) fn evaluate(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let status = &diagnostics.status;
    let mut lines: Vec<String> = match &status.backups {
        // A voter knows more problems than fit into the cluster's list.
        Some(summary) => {
            summary.problems.iter().filter(|line| !summary.data_problems.contains(line)).cloned().collect()
        }
        None => problems::messages(diagnostics, BACKUPS),
    };

    if lines.is_empty() {
        return status.backups.as_ref()?.last_state_backup.and_then(|_| ok(describe(status)?));
    }

    // The list of problems shows these under their cause.
    let overview = problems::Overview::of(diagnostics);
    for group in overview.groups() {
        let count = lines.len();
        if group.consequences.iter().any(|problem| problem.name == BACKUPS) {
            lines.retain(|line| !groups::blames(line, &group.cause.node));
        }
        if lines.len() < count {
            lines.push(format!("some backups are affected by the problem of {}, see below", group.cause.node));
        }
    }

    warn(printable(&lines.join("\n")), "see `mesh volume list` and `mesh backup list`")
}

/// Summarizes the backups in one line. Returns `None` while there are neither backups nor volumes.
pub fn describe(status: &Status) -> Option<String> {
    let summary = status.backups.as_ref()?;
    if summary.volumes == 0 && summary.unprotected_claims == 0 && summary.last_state_backup.is_none() {
        return None;
    }

    let state = summary
        .last_state_backup
        .map_or("not yet".into(), |time| format!("{} ago", cli_common::text::age(clock::unix_seconds() - time)));
    let unprotected = match summary.unprotected_claims {
        0 => String::new(),
        1 => "; 1 unprotected claim, see `mesh volume list`".into(),
        count => format!("; {count} unprotected claims, see `mesh volume list`"),
    };

    Some(format!(
        "cluster state {state}, {} of {} local volumes{unprotected}",
        summary.volumes_with_backup, summary.volumes
    ))
}
