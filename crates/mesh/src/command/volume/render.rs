//! The text output of `mesh volume`.

use actors::volumes::requests::{Action, VolumeStatus, describe};
use indicatif::HumanBytes;
use volume_plan::Target;

use crate::text::{age, printable, table};

/// restic also abbreviates IDs to this many digits.
const ID_DIGITS: usize = 8;

fn ago(time: Option<i64>) -> String {
    time.map_or("never".into(), |time| format!("{} ago", age(clock::unix_seconds() - time)))
}

pub(super) fn volumes(volumes: &[VolumeStatus]) -> String {
    if volumes.is_empty() {
        return "There are no local volumes.".into();
    }
    let row = |volume: &VolumeStatus| {
        let record = &volume.record;
        let state = match (&volume.node, &record.operation) {
            (None, _) => format!("deleted; restore with --from {}", volume.name),
            (_, Some(operation)) => operation.to_string(),
            _ if !volume.problems.is_empty() => volume.problems.join("; "),
            _ if record.targets.iter().all(|target| target.is_retired) => "no backups are set up".into(),
            _ => "ok".into(),
        };
        let enforced = if record.usage.is_some_and(|usage| usage.is_enforced) { " (enforced)" } else { "" };
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        vec![
            describe(&volume.name, record),
            or_dash(volume.node.clone()),
            or_dash(volume.node.as_ref().map(|_| format!("{}{enforced}", HumanBytes(volume.capacity)))),
            or_dash(record.usage.filter(|_| volume.node.is_some()).map(|usage| HumanBytes(usage.bytes).to_string())),
            ago(record.last_backup()),
            ago(record.last_verified()),
            state,
        ]
    };
    let mut rows: Vec<Vec<String>> = volumes.iter().map(row).collect();
    rows.sort();
    table(&["CLAIM", "NODE", "SIZE", "USED", "BACKUP", "VERIFIED", "STATUS"], rows.into_iter())
}

pub(super) fn backups(volume: &VolumeStatus) -> String {
    let mut backups: Vec<_> = volume.record.backups().collect();
    backups.sort_by_key(|(_, backup)| backup.time);
    let rows = backups.iter().map(|(target, backup)| {
        let time = jiff::Timestamp::from_second(backup.time).unwrap_or_default().to_string();
        let kind = if backup.pin.is_some() { " (VolumeSnapshot)" } else { "" };
        let (id, location) = (format!("{:.ID_DIGITS$}", backup.id), format!("{}{kind}", target.location));
        vec![id, time, age(clock::unix_seconds() - backup.time), HumanBytes(backup.bytes).to_string(), location]
    });
    let mut lines = vec![if backups.is_empty() {
        "There are no backups.".into()
    } else {
        table(&["ID", "TIME", "AGE", "SIZE", "LOCATION"], rows)
    }];
    let repositories = volume.record.targets.iter().zip(&volume.repositories);
    lines.extend(repositories.map(|(target, path)| {
        printable(&format!("Repository on {}, verified {}: {path}", target.location, ago(target.verified_at)))
    }));
    lines.extend(volume.problems.iter().map(|problem| format!("Problem: {}", printable(problem))));
    lines.join("\n")
}

/// Returns how an action ended for a volume, or `None` while it continues. `before` is the state right after the request.
pub(super) fn outcome(action: &Action, before: &VolumeStatus, now: &VolumeStatus) -> Option<Result<String, String>> {
    if let Some(why) = &before.rejection {
        return Some(Err(why.clone()));
    }
    let active = || now.record.targets.iter().filter(|target| !target.is_retired);
    let each = |result: &dyn Fn(&Target) -> Option<Result<String, String>>, targets: Vec<&Target>| match targets
        .into_iter()
        .map(result)
        .collect::<Option<Vec<_>>>()
        .filter(|results| !results.is_empty())
    {
        Some(results) => {
            Some(results.into_iter().collect::<Result<Vec<String>, String>>().map(|parts| parts.join("; ")))
        }
        None => now.obstacle.clone().map(Err),
    };
    match action {
        Action::List | Action::Cancel => Some(Ok("cancelled".into())),
        Action::BackUp => each(
            &|target| (target.backup_requests >= before.record.backup_requests).then(|| backup_result(target)),
            active().collect(),
        ),
        Action::Verify => {
            let result = |target: &Target| match &target.verify_failure {
                _ if target.verify_requests < before.record.verify_requests => None,
                Some(why) => Some(Err(format!("verifying the backups on {} failed: {why}", target.location))),
                None => Some(Ok(format!("the backups on {} are intact", target.location))),
            };
            each(&result, active().filter(|target| !target.backups.is_empty()).collect())
        }
        Action::Move { .. } | Action::Restore(_) => {
            let number = before.record.operation.as_ref().map_or(0, |operation| operation.number);
            let outcome = now.record.outcome.as_ref().filter(|outcome| outcome.number >= number)?;
            Some(if outcome.is_success { Ok(outcome.message.clone()) } else { Err(outcome.message.clone()) })
        }
    }
}

fn backup_result(target: &Target) -> Result<String, String> {
    if let Some(why) = &target.failure {
        return Err(format!("the backup to {} failed: {why}", target.location));
    }
    let pause =
        if target.pause_millis == 0 { String::new() } else { format!(", with a pause of {} ms", target.pause_millis) };
    Ok(format!(
        "saved backup {:.ID_DIGITS$} on {}{pause}",
        target.backups.last().map_or("", |backup| &backup.id),
        target.location
    ))
}
