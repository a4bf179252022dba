//! The check of local volumes and scheduled backups.

use super::{CheckResult, ok, warn};
use crate::admin::status::Status;

/// Maximum number of problems that are spelled out.
const SHOWN_MAX: usize = 3;

pub(super) fn evaluate(status: &Status) -> Option<CheckResult> {
    let summary = status.backups.as_ref()?;
    let (shown, rest) = summary.problems.split_at(summary.problems.len().min(SHOWN_MAX));
    if shown.is_empty() {
        return summary.last_state_backup.and_then(|_| ok(describe(status)?));
    }
    let more = if rest.is_empty() { String::new() } else { format!("; and {} more", rest.len()) };
    warn(format!("{}{more}", shown.join("; ")), "see `mesh volume list` and `mesh backup list`")
}

/// Summarizes the backups in one line. Returns `None` while there are neither backups nor volumes.
pub(crate) fn describe(status: &Status) -> Option<String> {
    let summary =
        status.backups.as_ref().filter(|summary| summary.volumes > 0 || summary.last_state_backup.is_some())?;
    let state = summary
        .last_state_backup
        .map_or("not yet".into(), |time| format!("{} ago", crate::text::age(clock::unix_seconds() - time)));
    Some(format!("cluster state {state}, {} of {} local volumes", summary.volumes_with_backup, summary.volumes))
}
