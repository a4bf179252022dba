//! Plans the work on a volume's repositories.

pub(crate) mod expiry;
pub(crate) mod handover;
pub(crate) mod results;
pub(crate) mod schedule;
pub(crate) mod snapshots;
pub(crate) mod space;
pub(crate) mod targets;
pub(crate) mod verification;

use crate::cluster::Cluster;
use crate::ownership::stem;
use crate::record::Target;
use crate::step::Step;
use crate::task::{Assignment, Task};
use crate::values::{DAY, MINUTE};

/// Seconds before a failed listing, removal or handover is repeated.
const UPKEEP_RETRY: i64 = MINUTE;

/// Returns the next task on a volume's repositories, or `None` if none is due.
pub(crate) fn next(cluster: &Cluster, name: &str) -> Option<Step> {
    if let Some(listing) = requested_listing(cluster, name) {
        return Some(listing.into());
    }

    // Retention or a prune could remove the backup that is being restored.
    if is_being_read(cluster, name) {
        return None;
    }

    // A handover precedes the next backup, which then has less to send.
    upkeep(cluster, name)
        .or_else(|| schedule::next(cluster, name))
        .or_else(|| periodic_listing(cluster, name))
        .or_else(|| verification::next_retired(cluster, name))
        .map(Step::from)
}

/// Returns a listing that a decision is waiting for.
pub(crate) fn requested_listing(cluster: &Cluster, name: &str) -> Option<Assignment> {
    listing(cluster, name, |target| target.needs_listing && target.listing_failure.is_none())
}

/// Returns the retry of a failed listing, or the daily listing of a retired repository.
fn periodic_listing(cluster: &Cluster, name: &str) -> Option<Assignment> {
    // Backups and verifications list the active repositories.
    listing(cluster, name, |target| {
        if target.needs_listing {
            cluster.has_passed(target.listed_at, UPKEEP_RETRY)
        } else {
            target.is_retired && cluster.has_passed(target.listed_at, DAY)
        }
    })
}

/// Returns the listing of the first reachable repository for which `is_due` holds.
fn listing(cluster: &Cluster, name: &str, is_due: impl Fn(&Target) -> bool) -> Option<Assignment> {
    let target = cluster.records.get(name)?.targets.iter().find(|target| is_due(target) && cluster.reaches(target))?;
    Some(cluster.assign(None, Task::List, name, Some(target.repository())))
}

/// Returns the next removal or handover among a volume's repositories.
fn upkeep(cluster: &Cluster, name: &str) -> Option<Assignment> {
    let is_ready = |target: &&Target| {
        let may_try = target.upkeep_failure.is_none() || cluster.has_passed(target.upkeep_failed_at, UPKEEP_RETRY);
        may_try && !target.needs_listing && cluster.reaches(target)
    };

    let mut ready = cluster.records[name].targets.iter().filter(is_ready);
    ready.find_map(|target| expiry::next(cluster, name, target).or_else(|| handover::next(cluster, name, target)))
}

/// Returns whether a running restore of any volume reads one of this volume's repositories.
pub(crate) fn is_being_read(cluster: &Cluster, name: &str) -> bool {
    let mut origins = cluster.records.values().filter_map(|record| record.operation.as_ref()?.origin.as_ref());
    origins.any(|origin| stem(&origin.repository) == stem(&cluster.records[name].repository))
}
