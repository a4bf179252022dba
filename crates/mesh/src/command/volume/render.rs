//! The tables of `mesh volume`.

use actors::volumes::requests::VolumeStatus;
use indicatif::HumanBytes;
use volume_plan::survey::{Item, Kind};
use volume_plan::{Backup, Target, describe};

use crate::text::{age, printable, table};

/// restic also abbreviates IDs to this many digits.
pub(super) const ID_DIGITS: usize = 8;

pub(super) fn volumes(all: &[VolumeStatus]) -> String {
    let mut rows: Vec<Vec<String>> = all.iter().filter(|volume| volume.unclaimed.is_none()).map(volume_row).collect();
    rows.sort();

    let mut text = match rows.is_empty() {
        true => "There are no local volumes.".to_owned(),
        false => table(&["CLAIM", "NODE", "SIZE", "USED", "BACKUP", "VERIFIED", "STATUS"], rows.into_iter()),
    };

    let unclaimed: Vec<Vec<String>> =
        all.iter().filter_map(|volume| Some(unclaimed_row(&volume.name, volume.unclaimed.as_ref()?))).collect();
    if !unclaimed.is_empty() {
        text += "\n\nMesh keeps this data, which belongs to no volume. To use it, run `mesh volume adopt NODE:PATH`.\n";
        text += &table(&["UNCLAIMED", "CONTENT", "LAST CLAIM"], unclaimed.into_iter());
    }

    text
}

fn volume_row(volume: &VolumeStatus) -> Vec<String> {
    let record = &volume.record;
    let usage = record.usage.filter(|_| volume.node.is_some());
    let enforced = if usage.is_some_and(|usage| usage.is_enforced) { " (enforced)" } else { "" };

    vec![
        describe(&volume.name, record),
        or_dash(volume.node.clone()),
        or_dash(volume.node.as_ref().map(|_| format!("{}{enforced}", HumanBytes(volume.capacity)))),
        or_dash(usage.map(|usage| HumanBytes(usage.bytes).to_string())),
        ago(record.last_backup()),
        ago(record.last_verified()),
        state(volume),
    ]
}

fn state(volume: &VolumeStatus) -> String {
    let record = &volume.record;
    let problems = volume.problems.join("; ");

    if volume.node.is_none() {
        let deleted = format!("deleted; restore with --from {}", volume.name);
        return if problems.is_empty() { deleted } else { format!("{deleted}; {problems}") };
    }
    if let Some(operation) = &record.operation {
        return operation.to_string();
    }
    if !problems.is_empty() {
        return problems;
    }
    if record.has_all_first_backups() {
        return "ok".into();
    }

    match record.active_targets().find(|target| target.backups.is_empty()) {
        Some(target) => format!("waiting for the first backup to {}", target.location),
        None if !volume.inherited.is_empty() => volume.obstacle.clone().unwrap_or_default(),
        None => "no backups are set up".into(),
    }
}

fn unclaimed_row(name: &str, item: &Item) -> Vec<String> {
    let content = match item.kind {
        Kind::Live => "a volume",
        Kind::Detached => "a volume that was being moved",
        Kind::SetAside => "a copy that was set aside",
        Kind::Repository => "backups",
    };
    let since = item.set_aside_at.map(|time| format!(" {}", ago(Some(time)))).unwrap_or_default();

    vec![name.to_owned(), format!("{content}{since}"), or_dash(item.claim.clone())]
}

pub(super) fn backups(volume: &VolumeStatus) -> String {
    let mut backups: Vec<(&Target, &Backup)> = volume.record.backups().collect();
    backups.sort_by_key(|(_, backup)| backup.order());

    let rows = backups.iter().map(|(target, backup)| backup_row(target, backup));
    let mut lines = vec![match backups.is_empty() {
        true => "There are no backups.".to_owned(),
        false => table(&["ID", "TIME", "AGE", "SIZE", "LOCATION"], rows),
    }];

    for (index, (target, path)) in volume.record.targets.iter().zip(&volume.repositories).enumerate() {
        let inherited = if volume.inherited.contains(&index) { ", read-only" } else { "" };
        let unavailable = if volume.unavailable.contains(&index) { ", unavailable" } else { "" };
        let verified = ago(target.verified_at);
        lines.push(printable(&format!(
            "Repository on {}{inherited}{unavailable}, verified {verified}: {path}",
            target.location
        )));
    }

    lines.extend(volume.problems.iter().map(|problem| format!("Problem: {}", printable(problem))));
    lines.join("\n")
}

fn backup_row(target: &Target, backup: &Backup) -> Vec<String> {
    let kind = match (&backup.pin, backup.is_dump) {
        (Some(_), _) => " (VolumeSnapshot)",
        (None, Some(true)) => " (dump)",
        (None, _) => "",
    };

    vec![
        format!("{:.ID_DIGITS$}", backup.id),
        jiff::Timestamp::from_second(backup.time).unwrap_or_default().to_string(),
        age(clock::unix_seconds() - backup.time),
        HumanBytes(backup.bytes).to_string(),
        format!("{}{kind}", target.location),
    ]
}

fn ago(time: Option<i64>) -> String {
    time.map_or("never".into(), |time| format!("{} ago", age(clock::unix_seconds() - time)))
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".into())
}
