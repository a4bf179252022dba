//! The irregularities of a volume that an operator can accept.

use volume_types::action::Acceptance;

use crate::backups::verification;
use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::record::{Block, Record};
use crate::rejection::Rejection;

/// Says that a volume does not have this irregularity.
pub(crate) fn absence(acceptance: Acceptance) -> &'static str {
    match acceptance {
        Acceptance::Directory => {
            "its node has not reported an outdated directory or another volume's, which can take a minute after a \
             failed mount"
        }
        Acceptance::StartPods => "its pods are not waiting after a restore",
        Acceptance::LostWrites => "it has no lost writes to dismiss",
        Acceptance::VanishedBackups => "it has no vanished backups to dismiss",
        Acceptance::NearlyEmpty => "it is not reported as nearly empty",
        Acceptance::IncompleteBackups => "it has no incomplete backups to delete",
    }
}

/// Returns the steps of `mesh volume accept` that would change a record.
#[must_use]
pub fn applicable(record: &Record) -> Vec<Acceptance> {
    let changes_record = |acceptance: &Acceptance| {
        let mut changed = record.clone();
        apply(*acceptance, &mut changed, 0);
        changed != *record
    };
    most_pressing(record).iter().copied().filter(changes_record).collect()
}

/// Returns what `mesh volume accept` means for a record: an unexpected directory, else a block, else all the rest.
/// Letting the pods start thus never gives up another copy.
pub(crate) fn most_pressing(record: &Record) -> &'static [Acceptance] {
    if record.usage.is_some_and(|usage| usage.is_mismatched) {
        &[Acceptance::Directory]
    } else if record.block.is_some() {
        &[Acceptance::StartPods]
    } else {
        &[Acceptance::LostWrites, Acceptance::VanishedBackups, Acceptance::NearlyEmpty, Acceptance::IncompleteBackups]
    }
}

fn apply(acceptance: Acceptance, record: &mut Record, now: i64) {
    match acceptance {
        Acceptance::Directory => {
            if record.usage.take_if(|usage| usage.is_mismatched).is_some() {
                record.generation = None;
                record.retire_replica();
                record.keep_moved_copies();
            }
        }
        Acceptance::StartPods => {
            // The operator gets one interval to load the dump, before the empty application is backed up.
            if let Some(Block::Dump(_)) = record.block.take() {
                for target in &mut record.targets {
                    target.attempted_at = now;
                    target.backup_requests = record.backup_requests;
                    target.failures = 0;
                }
            }
        }
        Acceptance::LostWrites => record.losses.clear(),
        Acceptance::VanishedBackups => record.vanished = None,
        Acceptance::NearlyEmpty => record.last_full = None,
        Acceptance::IncompleteBackups => verification::give_up_incomplete(record),
    }
}

/// Accepts these irregularities of a volume, and no others. Fails if it has none of them.
pub(crate) fn accept(cluster: &Cluster, name: &str, accepted: &[Acceptance]) -> Result<Changes, Rejection> {
    let mut changes = Changes::default();
    let record = changes.edit(cluster, name);
    if record.operation.is_some() {
        return Err(Rejection::Busy);
    }

    for acceptance in accepted {
        apply(*acceptance, record, cluster.now);
    }
    if *record == cluster.records[name] {
        return Err(match accepted {
            [only] => Rejection::Absent(*only),
            _ => Rejection::NothingToAccept,
        });
    }

    // A pod's volumes fail over together, and have lost the same period.
    if record.losses.len() < cluster.records[name].losses.len() {
        for companion in cluster.group(name) {
            changes.edit(cluster, &companion).losses.clear();
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::Acceptance::*;
    use super::*;
    use crate::record::{Backup, Location, Loss, Target, Usage, Vanished};

    const ALL: [Acceptance; 6] = [Directory, StartPods, LostWrites, VanishedBackups, NearlyEmpty, IncompleteBackups];

    fn with_every_irregularity() -> Cluster {
        let backups = vec![Backup { id: "b1".into(), ..Backup::default() }];
        let record = Record {
            usage: Some(Usage { is_mismatched: true, ..Usage::default() }),
            block: Some(Block::Interrupted),
            losses: vec![Loss { operation: 1, from: 1, to: 2, node: "a".into(), path: None }],
            vanished: Some(Vanished { location: Location::Peer("b".into()), count: 1, ..Vanished::default() }),
            last_full: Some(Backup::default()),
            targets: vec![Target { backups, incomplete: ["b1".to_owned()].into(), ..Target::default() }],
            ..Record::default()
        };
        Cluster { records: [("v".to_owned(), record)].into(), ..Cluster::default() }
    }

    fn irregularities(record: &Record) -> Vec<Acceptance> {
        let is_present = |acceptance: &Acceptance| match acceptance {
            Directory => record.usage.is_some(),
            StartPods => record.block.is_some(),
            LostWrites => !record.losses.is_empty(),
            VanishedBackups => record.vanished.is_some(),
            NearlyEmpty => record.last_full.is_some(),
            IncompleteBackups => !record.targets[0].backups.is_empty(),
        };
        ALL.into_iter().filter(is_present).collect()
    }

    #[test]
    fn each_form_accepts_only_its_own_irregularity() {
        for acceptance in ALL {
            let mut cluster = with_every_irregularity();
            cluster.records.extend(accept(&cluster, "v", &[acceptance]).unwrap().records);

            let others: Vec<_> = ALL.into_iter().filter(|other| *other != acceptance).collect();
            assert_eq!(irregularities(&cluster.records["v"]), others);
            assert_eq!(accept(&cluster, "v", &[acceptance]), Err(Rejection::Absent(acceptance)));
        }
    }

    #[test]
    fn old_form_lets_the_pods_start_before_it_gives_up_a_copy() {
        let mut cluster = with_every_irregularity();

        for remaining in [&ALL[1..], &ALL[2..], &[]] {
            let accepted = most_pressing(&cluster.records["v"]);
            cluster.records.extend(accept(&cluster, "v", accepted).unwrap().records);
            assert_eq!(irregularities(&cluster.records["v"]), remaining);
        }
    }

    #[test]
    fn old_form_reports_only_the_steps_that_apply() {
        let mut record = with_every_irregularity().records["v"].clone();
        assert_eq!(applicable(&record), [Directory]);

        record = Record { losses: record.losses, last_full: record.last_full, ..Record::default() };
        assert_eq!(applicable(&record), [LostWrites, NearlyEmpty]);
    }
}
