//! The tables of `mesh volume`.

use admin_protocol::volumes::VolumeStatus;
use cli_common::text::{age, printable, table};
use indicatif::HumanBytes;
use volume_types::describe;
use volume_types::record::{Backup, Target};
use volume_types::survey::{Item, Kind};

/// restic also abbreviates IDs to this many digits.
pub(super) const ID_DIGITS: usize = 8;

pub(super) fn volumes(all: &[VolumeStatus]) -> String {
    let shows_replicas = all.iter().any(|volume| volume.record.replica.is_some());
    let mut header = vec!["CLAIM", "NODE", "SIZE", "USED", "BACKUP", "VERIFIED"];
    if shows_replicas {
        header.push("REPLICA");
    }
    header.push("STATUS");

    let volumes = all.iter().filter(|volume| volume.unclaimed.is_none());
    let mut rows: Vec<Vec<String>> = volumes.map(|volume| volume_row(volume, shows_replicas)).collect();
    rows.sort();

    let mut text =
        if rows.is_empty() { "There are no local volumes.".to_owned() } else { table(&header, rows.into_iter()) };

    let retained: Vec<Vec<String>> = all.iter().flat_map(retained_rows).collect();
    if !retained.is_empty() {
        text += "\n\nThese snapshots stay until you delete a VolumeSnapshotContent with their handle and the policy Delete.\n";
        text += &table(&["RETAINED SNAPSHOT", "CLAIM", "TAKEN", "SIZE"], retained.into_iter());
    }

    let unclaimed: Vec<Vec<String>> =
        all.iter().filter_map(|volume| Some(unclaimed_row(&volume.name, volume.unclaimed.as_ref()?))).collect();
    if !unclaimed.is_empty() {
        text += "\n\nMesh keeps this data, which belongs to no volume. To use it, run `mesh volume adopt NODE:PATH`.\n";
        text += &table(&["UNCLAIMED", "CONTENT", "LAST CLAIM"], unclaimed.into_iter());
    }

    text
}

fn volume_row(volume: &VolumeStatus, shows_replicas: bool) -> Vec<String> {
    let record = &volume.record;
    let usage = record.usage.filter(|_| volume.node.is_some());
    let enforced = if usage.is_some_and(|usage| usage.is_enforced) { " (enforced)" } else { "" };

    let mut row = vec![
        describe(&volume.name, record),
        or_dash(volume.node.clone().filter(|node| !node.is_empty())),
        or_dash(volume.node.as_ref().map(|_| format!("{}{enforced}", HumanBytes(volume.capacity)))),
        or_dash(usage.map(|usage| HumanBytes(usage.bytes).to_string())),
        ago(record.last_backup()),
        ago(record.last_verified()),
    ];
    if shows_replicas {
        row.push(replica(volume));
    }

    row.push(state(volume));
    row
}

fn replica(volume: &VolumeStatus) -> String {
    match &volume.record.replica {
        None => "-".into(),
        Some(replica) if replica.time.is_none() => format!("{} (not ready)", replica.node),
        Some(replica) => format!("{} ({})", replica.node, ago(replica.time)),
    }
}

/// Returns the text of the STATUS column.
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
    if let Some(reason) = volume.unprotected.as_ref().filter(|reason| !problems.contains(*reason)) {
        let unprotected = format!("unprotected: {reason}");
        return if problems.is_empty() { unprotected } else { format!("{problems}; {unprotected}") };
    }
    if !problems.is_empty() {
        return problems;
    }

    // A deleted volume is never `unprotected`, so the record must also show a copy.
    let has_replica = record.replica.as_ref().is_some_and(|replica| replica.time.is_some());
    if has_replica || record.has_all_first_backups() {
        return "ok".into();
    }

    match record.active_targets().find(|target| target.backups.is_empty()) {
        Some(target) => format!("waiting for the first backup to {}", target.location),
        None if !volume.inherited.is_empty() => volume.obstacle.clone().unwrap_or_default(),
        None => "no backups are set up".into(),
    }
}

fn retained_rows(volume: &VolumeStatus) -> Vec<Vec<String>> {
    let row = |handle: &String| {
        let (_, pin) = handle.split_once('/')?;
        let (_, backup) = volume.record.backups().find(|(_, backup)| backup.pin.as_deref() == Some(pin))?;

        let claim = describe(&volume.name, &volume.record);
        Some(vec![handle.clone(), claim, ago(Some(backup.time)), HumanBytes(backup.bytes).to_string()])
    };
    volume.retained_snapshots.iter().filter_map(row).collect()
}

fn unclaimed_row(name: &str, item: &Item) -> Vec<String> {
    let content = match item.kind {
        _ if item.is_replica => "a replica",
        _ if item.is_deleted => "a volume that was deleted",
        Kind::Live => "a volume",
        Kind::Detached => "a volume that was being moved",
        Kind::SetAside => "a copy that was set aside",
        Kind::Repository => "backups",
    };
    let since = item.set_aside_at.map(|time| format!(" {}", ago(Some(time)))).unwrap_or_default();
    let expiry = if item.is_deleted { " (kept for up to a day)" } else { "" };

    vec![name.to_owned(), format!("{content}{since}{expiry}"), or_dash(item.claim.clone())]
}

pub(super) fn backups(volume: &VolumeStatus) -> String {
    let mut backups: Vec<(&Target, &Backup)> = volume.record.backups().collect();
    backups.sort_by_key(|(_, backup)| backup.order());

    let rows = backups.iter().map(|(target, backup)| backup_row(target, backup));
    let mut lines = vec![if backups.is_empty() {
        "There are no backups.".to_owned()
    } else {
        table(&["ID", "TIME", "AGE", "SIZE", "LOCATION"], rows)
    }];

    for (index, (target, path)) in volume.record.targets.iter().zip(&volume.repositories).enumerate() {
        let inherited = if volume.inherited.contains(&index) { ", read-only" } else { "" };
        let unavailable = if volume.unavailable.contains(&index) { ", unavailable" } else { "" };
        let verified = ago(target.verified_at);
        let path = if target.location.peer().is_some() { peer_path(path) } else { path.clone() };
        lines.push(printable(&format!(
            "Repository on {}{inherited}{unavailable}, verified {verified}: {path}",
            target.location
        )));
    }

    lines.extend(volume.problems.iter().map(|problem| format!("Problem: {}", printable(problem))));
    lines.join("\n")
}

/// Replaces the start of a repository's path, because the responding voter knows only its own data directory.
fn peer_path(path: &str) -> String {
    path.rsplit_once("/backups/").map_or_else(|| path.to_owned(), |(_, rest)| format!("DATA_DIR/backups/{rest}"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_ok_only_if_the_claim_can_be_recovered() {
        for (fields, expected) in [
            (r#""problems": []"#, "no backups are set up"),
            (r#""unprotected": "no peer""#, "unprotected: no peer"),
            (r#""unprotected": "no peer", "problems": ["too large"]"#, "too large; unprotected: no peer"),
            (r#""unprotected": "damaged", "problems": ["damaged"]"#, "damaged"),
            (r#""replica": { "node": "b", "time": 1 }"#, "ok"),
            (r#""replica": { "node": "b", "time": 1 }, "unprotected": "b is down""#, "unprotected: b is down"),
        ] {
            let volume = serde_json::from_str(&format!(r#"{{ "name": "v", "node": "a", {fields} }}"#)).unwrap();
            let text = volumes(&[volume]);

            assert!(text.trim_end().ends_with(&format!("  {expected}")), "{text}");
            assert_eq!(text.contains("REPLICA"), fields.contains("replica"), "{text}");
        }
    }

    #[test]
    fn repository_on_a_peer_does_not_show_the_data_directory_of_another_node() {
        let mut volume = VolumeStatus::default();
        volume
            .record
            .targets
            .push(Target { location: volume_types::record::Location::Peer("n3".into()), ..Target::default() });
        volume.repositories.push("/backups/n1/backups/id/volumes/v".into());

        let text = backups(&volume);
        assert!(text.ends_with("Repository on node n3, verified never: DATA_DIR/backups/id/volumes/v"), "{text}");
    }
}
