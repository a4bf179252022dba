//! Takes one backup of an application's volumes.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use volume_core::{Backup, Report, Subject};
use volume_data::repository::{Label, Snapshot};

use crate::host::{Capture, Hook, Host, PauseLimit};
use crate::{identity, tags};

/// restic and release 0.2.0 order backups by time, so a time is raised past the previous one by up to this many seconds.
const TIME_SLACK: i64 = 10;

/// Repairs any damaged repository, takes the backup, and lists all repositories in `report`. `pin` names the
/// VolumeSnapshotContent that the backup is for.
pub(crate) fn back_up(
    host: &dyn Host,
    subjects: &[Subject],
    pin: Option<&String>,
    report: &mut Report,
) -> io::Result<()> {
    let damaged: Vec<usize> = (0..subjects.len()).filter(|part| subjects[*part].backup.needs_repair).collect();
    damaged.iter().try_for_each(|part| host.repair(*part))?;

    let existing = (0..subjects.len()).map(|part| host.snapshots(part)).collect::<io::Result<Vec<_>>>()?;
    let labels = labels(host, subjects, &existing, pin);

    // The previous leader may have taken this VolumeSnapshot without recording it.
    let saved = if pin.is_some() && existing[0].iter().any(|snapshot| snapshot.pin.as_ref() == pin) {
        Ok(())
    } else if subjects[0].volume.handle.is_empty() {
        // Only the cluster's state has no handle.
        host.back_up_state(&labels[0])
    } else {
        capture(host, subjects, labels).map(|pause| {
            report.pause_millis = pause.as_millis() as u64;
            subjects.iter().for_each(|subject| identity::advance(host, &subject.volume, report));
        })
    };

    // A failed backup may still have been saved for some volumes.
    saved.and(list(host, subjects.len(), report))?;

    for part in damaged {
        report.repaired.insert(subjects[part].volume.name.clone(), host.unrestorable(part)?);
    }

    Ok(())
}

/// Reports the backups in the repositories of the first `parts` parts.
pub(crate) fn list(host: &dyn Host, parts: usize, report: &mut Report) -> io::Result<()> {
    report.backups = Some(tags::decode(&host.snapshots(0)?));
    for part in 1..parts {
        report.other_backups.push(Some(tags::decode(&host.snapshots(part)?)));
    }
    Ok(())
}

/// Returns the label of each volume's new backup. `existing` has the snapshots of each volume's repository.
fn labels(host: &dyn Host, subjects: &[Subject], existing: &[Vec<Snapshot>], pin: Option<&String>) -> Vec<Label> {
    let latest: Vec<Option<Backup>> = existing.iter().map(|snapshots| tags::decode(snapshots).pop()).collect();
    let options = &subjects[0].backup;

    // All volumes get the same number and time, which follow those of each volume's latest backup.
    let least = subjects.iter().map(|subject| subject.backup.sequence).max().unwrap_or(0);
    let sequence = latest.iter().flatten().map(|backup| backup.sequence.saturating_add(1)).fold(least, u64::max);
    let next_times = latest.iter().flatten().map(|backup| backup.time + 1);
    let time = next_times.filter(|time| *time <= options.time + TIME_SLACK).fold(options.time, i64::max);
    let instant = (subjects.len() > 1).then(|| format!("{:016x}", rand::random::<u64>()));

    let mut labels = Vec::new();
    for ((subject, existing), latest) in subjects.iter().zip(existing).zip(latest) {
        let volume = &subject.volume;
        let backup = Backup {
            sequence,
            uptime: options.uptime,
            is_interim: options.is_interim,
            instant: instant.clone(),
            companions: subjects
                .iter()
                .map(|other| other.volume.name.clone())
                .filter(|name| *name != volume.name)
                .collect(),
            is_dump: Some(dump(subject, pin).is_some()),
            ..Backup::default()
        };

        let mut tags = tags::encode(&backup, existing);
        if !volume.handle.is_empty() {
            tags.push(format!("namespace={}", volume.namespace));
            tags.push(format!("claim={}", volume.claim));
        }

        labels.push(Label {
            time,
            host: host.name().to_owned(),
            tags,
            pin: pin.cloned(),
            parent: latest.map(|backup| backup.id),
        });
    }

    labels
}

/// Returns the directory with the dump, or `None` to back up the whole volume, as a VolumeSnapshot always does.
fn dump(subject: &Subject, pin: Option<&String>) -> Option<PathBuf> {
    (pin.is_none() && !subject.backup.path.is_empty()).then(|| PathBuf::from(&subject.backup.path))
}

/// Backs up the volumes between their pre and post hooks, and returns how long the pods were paused.
fn capture(host: &dyn Host, subjects: &[Subject], labels: Vec<Label>) -> io::Result<Duration> {
    let mut captures = Vec::new();
    let mut needs_hook = false;
    for (subject, label) in subjects.iter().zip(labels) {
        let dir = identity::checked(host, &subject.volume)?;
        identity::ensure_exists(&dir.live())?;
        let dump = dump(subject, label.pin.as_ref());

        needs_hook |= dump.is_some() && subject.backup.needs_hook;
        captures.push(Capture { root: dir.live(), dump, staging: dir.staging(), label });
    }

    let saved = host.run_hooks(Hook::Pre).and_then(|has_run| {
        if needs_hook && !has_run {
            return Err(io::Error::other("no pod ran the hook that writes the dump"));
        }
        host.back_up(captures, has_run, pause_limit(subjects))
    });

    // The post hooks undo what the pre hooks did, so they also run after a failure.
    let undone = host.run_hooks(Hook::Post);

    let pause = saved?;
    undone.map(|_| pause)
}

/// The shortest explicit limit binds all volumes, because they share their pods.
pub(crate) fn pause_limit(subjects: &[Subject]) -> PauseLimit {
    let explicit = subjects
        .iter()
        .filter(|subject| !subject.backup.may_pause_longer)
        .map(|subject| subject.backup.max_pause_millis)
        .min();
    let millis = explicit.unwrap_or(subjects[0].backup.max_pause_millis);

    PauseLimit { duration: Duration::from_millis(millis), is_binding: explicit.is_some() }
}
