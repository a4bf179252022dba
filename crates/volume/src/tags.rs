//! Stores a backup's order and its companions as restic tags of the form `key=value`. **Stable format.**

use std::str::FromStr;

use volume_core::Backup;
use volume_data::repository::Snapshot;

const SEQUENCE: &str = "sequence";
const UPTIME: &str = "uptime";
const INSTANT: &str = "instant";
const COMPANION: &str = "with";
const INTERIM: &str = "interim";
const DUMP: &str = "dump";

/// The time of the newest backup without a sequence number that the repository had. Release 0.2.0 writes no numbers,
/// but gives each backup a later time than all others, so this shows which ones it added after a rollback.
const AFTER: &str = "after";

/// Returns the tags of a new backup, in a repository that has `existing` ones.
pub(crate) fn encode(backup: &Backup, existing: &[Snapshot]) -> Vec<String> {
    let unnumbered = existing.iter().filter(|snapshot| value::<u64>(snapshot, SEQUENCE).is_none());
    let after = unnumbered.map(|snapshot| snapshot.time).max();

    let mut tags = vec![format!("{SEQUENCE}={}", backup.sequence)];
    tags.extend(after.map(|time| format!("{AFTER}={time}")));
    tags.extend(backup.uptime.map(|uptime| format!("{UPTIME}={uptime}")));
    tags.extend(backup.is_dump.map(|is_dump| format!("{DUMP}={is_dump}")));
    tags.extend(backup.is_interim.then(|| format!("{INTERIM}=true")));
    tags.extend(backup.instant.iter().map(|instant| format!("{INSTANT}={instant}")));
    tags.extend(backup.companions.iter().map(|name| format!("{COMPANION}={name}")));
    tags
}

/// Returns a repository's backups in the order in which they were taken.
#[must_use]
pub fn decode(snapshots: &[Snapshot]) -> Vec<Backup> {
    let decode_one = |snapshot: &Snapshot| Backup {
        id: snapshot.id.clone(),
        time: snapshot.time,
        bytes: snapshot.bytes,
        pin: snapshot.pin.clone(),
        sequence: value(snapshot, SEQUENCE).unwrap_or_else(|| inherited_sequence(snapshot, snapshots)),
        // A narrow type keeps arithmetic on a damaged value from overflowing.
        uptime: value::<u32>(snapshot, UPTIME).map(i64::from),
        instant: value(snapshot, INSTANT),
        companions: values(snapshot, COMPANION).map(str::to_owned).collect(),
        is_dump: value(snapshot, DUMP),
        is_interim: value(snapshot, INTERIM).unwrap_or(false),
    };

    let mut backups: Vec<Backup> = snapshots.iter().map(decode_one).collect();
    backups.sort_by_key(Backup::order);
    backups
}

/// Returns the highest number among the backups that precede one without a number.
fn inherited_sequence(unnumbered: &Snapshot, all: &[Snapshot]) -> u64 {
    let earlier = all.iter().filter(|other| value::<i64>(other, AFTER).is_none_or(|after| after < unnumbered.time));
    earlier.filter_map(|other| value(other, SEQUENCE)).max().unwrap_or(0)
}

fn values<'a>(snapshot: &'a Snapshot, key: &'a str) -> impl Iterator<Item = &'a str> {
    snapshot.tags.iter().filter_map(move |tag| tag.strip_prefix(key)?.strip_prefix('='))
}

fn value<T: FromStr>(snapshot: &Snapshot, key: &str) -> Option<T> {
    values(snapshot, key).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_survives_wrong_clocks_upgrades_and_rollbacks() {
        let history = [(100, None), (9000, None), (200, Some(7)), (50, Some(8)), (9001, None), (300, Some(9))];

        let mut snapshots = Vec::new();
        for (index, (time, sequence)) in history.into_iter().enumerate() {
            let tags = sequence.map(|sequence| encode(&Backup { sequence, ..Backup::default() }, &snapshots));
            let snapshot =
                Snapshot { id: index.to_string(), time, bytes: 1, pin: None, tags: tags.unwrap_or_default() };
            snapshots.insert(0, snapshot);
        }

        assert_eq!(decode(&snapshots).into_iter().map(|backup| backup.id).collect::<String>(), "012345");
    }

    #[test]
    fn reads_stored_tags() {
        let tags = ["sequence=7", "uptime=60", "dump=true", "interim=true", "instant=ab", "with=x", "with=y"]
            .map(str::to_owned);
        let snapshot = Snapshot { id: "1".into(), time: 5, bytes: 1, pin: None, tags: tags.to_vec() };

        assert_eq!(encode(&decode(&[snapshot])[0], &[]), tags);
    }
}
