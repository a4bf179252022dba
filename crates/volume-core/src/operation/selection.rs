//! Selects the backups for a restore: the newest instant that is complete, from whichever locations work. A restore
//! that an operator has requested fails if that is not the newest one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::{Member, end};
use crate::backups;
use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::failover::promotion;
use crate::record::{Backup, Operation, Origin, Phase, Search, Target};
use crate::rejection::Rejection;
use crate::step::Step;
use crate::values::timestamp;

/// A restore turns to another location after this many failures.
const FAILURES_PER_LOCATION: u32 = 2;

/// A backup and its repository.
#[derive(Clone, Copy)]
pub(crate) struct Candidate<'a> {
    target: &'a Target,
    pub(crate) backup: &'a Backup,
}

/// The repositories that a selection considers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Locations {
    /// Those that can be read now.
    Usable,
    /// All that the records have.
    All,
}

/// The backup for each searched volume.
type Selection<'a> = BTreeMap<String, Candidate<'a>>;

/// Returns the next step of a restore's search, or `None` if its origins stand.
pub(super) fn next(cluster: &Cluster, name: &str, members: &[Member<'_>]) -> Option<Step> {
    let mut searches: Vec<Search> = Vec::new();
    let mut has_failed = false;
    for operation in members.iter().map(|member| member.operation) {
        let Some(mut search) = operation.search.clone() else { continue };
        let Some(origin) = &operation.origin else { continue };

        let is_failing = operation.failures >= FAILURES_PER_LOCATION || !cluster.knows(&origin.location);
        if search.is_done && operation.phase == Phase::Copying && is_failing {
            if !search.damaged.contains(origin) {
                search.failed.push(origin.repository());
            }
            has_failed = true;
        }
        searches.push(search);
    }

    if !has_failed && searches.iter().all(|search| search.is_done) {
        return None;
    }

    let operation = cluster.records[name].operation.as_ref()?;
    if let Some(search) = &operation.search
        && let Some(listing) = backups::requested_listing(cluster, &search.volume)
    {
        return Some(listing.into());
    }
    if searches.iter().any(|search| backups::requested_listing(cluster, &search.volume).is_some()) {
        return Some(Step::Wait);
    }

    let selection = select(cluster, &searches).and_then(|selection| {
        check_newest(cluster, &searches, members, &selection)?;
        check_loss(cluster, &searches, selection)
    });

    match selection {
        Ok(selection) => Some(Step::Save(start_copying(cluster, members, &searches, &selection))),
        // The last location gets the remaining attempts.
        Err(why) if has_failed && !matches!(why, Rejection::OnlyOlder { .. }) => None,
        Err(why) => Some(Step::Save(end::abort(cluster, members, &why.to_string()))),
    }
}

/// Makes a restore's search turn to another backup at once, because reading a damaged one again would not help.
pub(super) fn pass_over_damaged(operation: &mut Operation) {
    let (Some(search), Some(origin)) = (&mut operation.search, &operation.origin) else { return };

    if !search.damaged.contains(origin) {
        search.damaged.push(origin.clone());
    }
    operation.failures = operation.failures.max(FAILURES_PER_LOCATION);
}

/// Rejects a selection that passes over a newer backup, unless the operator allows that.
fn check_newest(
    cluster: &Cluster,
    searches: &[Search],
    members: &[Member<'_>],
    selection: &Selection<'_>,
) -> Result<(), Rejection> {
    if !searches.iter().all(|search| search.needs_newest) {
        return Ok(());
    }

    // An instant that was never completed is not a backup of the application, so this leaves it out too.
    let recorded = select_from(cluster, searches, Locations::All)?;

    for search in searches {
        let selected = selection[&search.volume].backup;
        let newest = recorded[&search.volume];
        let is_newer = |backup: &Backup| backup.order() > selected.order();
        let vanished = cluster.records[&search.volume].vanished.as_ref();

        let cause = if is_newer(newest.backup) && !is_usable(cluster, search, newest) {
            unusable_because(cluster, search, members, newest.target)
        } else if vanished.and_then(|vanished| vanished.newest.as_ref()).is_some_and(is_newer) {
            "it has vanished from its repository, or is damaged".to_owned()
        } else {
            continue;
        };

        let volume = cluster.describe(&search.volume);
        return Err(Rejection::OnlyOlder { volume, cause, time: timestamp(selected.time), bytes: selected.bytes });
    }

    Ok(())
}

/// Says why a search cannot use a repository.
fn unusable_because(cluster: &Cluster, search: &Search, members: &[Member<'_>], target: &Target) -> String {
    let location = &target.location;
    let is_reading = |operation: &&Operation| {
        let is_same_search = operation.search.as_ref().is_some_and(|other| other.volume == search.volume);
        is_same_search && operation.origin.as_ref().is_some_and(|origin| target.is(&origin.repository()))
    };
    let reader = members.iter().map(|member| member.operation).find(is_reading);

    if !cluster.has_key(target) {
        return Rejection::LostKey.to_string();
    }
    match reader.and_then(|operation| operation.failure.as_ref()).or(target.listing_failure.as_ref()) {
        Some(failure) if cluster.reaches(target) => format!("restoring from {location} failed: {failure}"),
        _ => format!("{location} is unavailable"),
    }
}

/// Rejects a selection that would lose more than an automatic restore may.
fn check_loss<'a>(
    cluster: &Cluster,
    searches: &[Search],
    selection: Selection<'a>,
) -> Result<Selection<'a>, Rejection> {
    for search in searches {
        if let Some(max_loss) = search.max_loss
            && let Some(outage) = &cluster.records[&search.volume].outage
        {
            let backup = selection[&search.volume].backup;
            promotion::check_age(outage, backup.time, backup.uptime, max_loss)?;
        }
    }

    Ok(selection)
}

/// Starts copying from the selected backups.
fn start_copying(cluster: &Cluster, members: &[Member<'_>], searches: &[Search], selection: &Selection<'_>) -> Changes {
    let mut changes = Changes::default();
    let is_fallback = searches.iter().any(|search| search.is_done);
    let mut searches = searches.iter();

    for member in members {
        let mut operation = Operation { phase: Phase::Copying, failure: None, failures: 0, ..member.operation.clone() };
        if is_fallback {
            // A late request for the previous backup must not overwrite the new copy.
            operation.number = cluster.revision;
            operation.retry_at = cluster.now;
        }

        // `searches` has an entry for each member that has a search, in the same order.
        if member.operation.search.is_some()
            && let Some(search) = searches.next()
        {
            let Candidate { target, backup } = selection[&search.volume];
            let origin = Origin { is_dump: is_dump(cluster, &search.volume, backup), ..Origin::of(target, backup) };
            let message =
                format!("Restoring the volume on node {} from {}", operation.to, end::describe(&origin, cluster.now));
            changes.note(member.name, "RestoringVolume", message);

            operation.origin = Some(origin);
            operation.caveat = caveat(cluster, member.name, search, members, selection);
            operation.search = Some(Search { is_done: true, ..search.clone() });
        }

        changes.edit(cluster, member.name).operation = Some(operation);
    }

    changes
}

/// Says how the result differs from what the operator would assume.
fn caveat(
    cluster: &Cluster,
    name: &str,
    search: &Search,
    members: &[Member<'_>],
    selection: &Selection<'_>,
) -> Option<String> {
    let backup = selection[&search.volume].backup;
    let mut remarks = Vec::new();

    let instant_of = |other: &str| {
        let search = members.iter().find(|member| member.name == other)?.operation.search.as_ref()?;
        selection[&search.volume].backup.instant.as_ref()
    };
    for other in cluster.group(name).iter().filter(|other| *other != name) {
        if backup.instant.is_none() || instant_of(other) != backup.instant.as_ref() {
            remarks.push(format!(
                "{}, which the same pod uses, was not restored to the same instant",
                cluster.describe(other)
            ));
        }
    }

    let wants_newest =
        members.iter().filter_map(|member| member.operation.search.as_ref()).all(|search| search.id.is_empty());
    let source = &cluster.records[&search.volume];
    if wants_newest
        && let Some(newest) = source.newest()
        && newest.order() > backup.order()
    {
        remarks.push(format!("the newer backup {:.8} is unavailable, damaged or incomplete", newest.id));
    }
    if let Some(full) = &source.last_full
        && full.order() < backup.order()
    {
        remarks.push(format!("this backup is nearly empty, and the last full one is {:.8}", full.id));
    }

    (!remarks.is_empty()).then(|| remarks.join("; "))
}

/// Selects a backup for each search. Volumes that were captured together get backups of one instant.
pub(crate) fn select<'a>(cluster: &'a Cluster, searches: &[Search]) -> Result<Selection<'a>, Rejection> {
    select_from(cluster, searches, Locations::Usable)
}

fn select_from<'a>(
    cluster: &'a Cluster,
    searches: &[Search],
    locations: Locations,
) -> Result<Selection<'a>, Rejection> {
    let mut candidates: BTreeMap<&str, Vec<Candidate<'a>>> = BTreeMap::new();
    for search in searches {
        let is_in_group = searches.len() > 1;
        let usable = self::candidates(cluster, search, is_in_group, locations).map_err(|why| match why {
            Rejection::Unavailable(_) | Rejection::NoBackup if is_in_group => {
                Rejection::Incomplete(cluster.describe(&search.volume), why.into())
            }
            why => why,
        })?;
        candidates.insert(&search.volume, usable);
    }

    // The most constrained volume decides: the one with a requested ID, or else the one whose backups end first.
    let mut order: Vec<&Search> = searches.iter().collect();
    order.sort_by_key(|search| (search.id.is_empty(), candidates[search.volume.as_str()][0].backup.order()));

    let mut selection = Selection::new();
    for search in order {
        if selection.contains_key(&search.volume) {
            continue;
        }

        let mut instant = Err(Rejection::NoBackup);
        for candidate in &candidates[search.volume.as_str()] {
            instant = with_companions(cluster, &search.volume, *candidate, &candidates, &selection);
            if instant.is_ok() {
                break;
            }
        }
        selection.extend(instant?);
    }

    Ok(selection)
}

/// Completes a volume's candidate with the backups of the same instant of the other searched volumes.
fn with_companions<'a>(
    cluster: &Cluster,
    name: &str,
    candidate: Candidate<'a>,
    candidates: &BTreeMap<&str, Vec<Candidate<'a>>>,
    selected: &Selection<'a>,
) -> Result<Selection<'a>, Rejection> {
    let mut instant = Selection::from([(name.to_owned(), candidate)]);

    for companion in &candidate.backup.companions {
        let Some(others) = candidates.get(companion.as_str()) else { continue };
        match others.iter().find(|other| other.backup.instant == candidate.backup.instant) {
            Some(same) if !selected.contains_key(companion) => instant.insert(companion.clone(), *same),
            _ => return Err(Rejection::NoCommonInstant(cluster.describe(companion))),
        };
    }

    Ok(instant)
}

/// Returns the usable backups, best first. There is at least one.
fn candidates<'a>(
    cluster: &'a Cluster,
    search: &Search,
    is_in_group: bool,
    locations: Locations,
) -> Result<Vec<Candidate<'a>>, Rejection> {
    let record = cluster.records.get(&search.volume).ok_or(Rejection::NoBackup)?;

    let matches = |backup: &Backup| {
        if !search.id.is_empty() {
            return backup.id.starts_with(&search.id);
        }

        // Release 0.2.0 saved an empty dump while no pod was running. A VolumeSnapshot is of one volume only.
        let is_empty_dump = backup.bytes == 0 && is_dump(cluster, &search.volume, backup);
        !is_empty_dump && (backup.pin.is_none() || !is_in_group)
    };

    let ids: BTreeSet<&str> =
        record.backups().filter(|(_, backup)| matches(backup)).map(|(_, backup)| backup.id.as_str()).collect();
    if !search.id.is_empty() && ids.len() > 1 {
        return Err(Rejection::AmbiguousBackup(search.id.clone()));
    }

    let matching =
        record.backups().filter(|(_, backup)| matches(backup)).map(|(target, backup)| Candidate { target, backup });
    let (mut usable, unusable): (Vec<_>, Vec<_>) =
        matching.partition(|candidate| locations == Locations::All || is_usable(cluster, search, *candidate));

    // A failed verification may concern other backups, and a restore checks all data that it reads.
    usable.sort_by_key(|candidate| {
        Reverse((
            candidate.backup.order(),
            candidate.target.damage.is_none() && candidate.target.verify_failure.is_none(),
        ))
    });
    if !usable.is_empty() {
        return Ok(usable);
    }

    for target in &record.targets {
        if let Some(why) = &target.listing_failure {
            return Err(Rejection::Unlisted(target.location.clone(), why.clone()));
        }
    }

    Err(match unusable.first() {
        Some(candidate) if !cluster.has_key(candidate.target) => Rejection::LostKey,
        Some(candidate) => Rejection::Unavailable(candidate.target.location.clone()),
        None if search.id.is_empty() => Rejection::NoBackup,
        None => Rejection::NoSuchBackup(search.id.clone()),
    })
}

fn is_usable(cluster: &Cluster, search: &Search, Candidate { target, backup }: Candidate<'_>) -> bool {
    let has_failed = search.failed.iter().any(|failed| target.is(failed));
    let is_damaged = search.damaged.iter().any(|origin| origin.id == backup.id && target.is(&origin.repository()));

    cluster.reaches(target) && target.listing_failure.is_none() && !has_failed && !is_damaged
}

fn is_dump(cluster: &Cluster, name: &str, backup: &Backup) -> bool {
    backup.is_dump.unwrap_or_else(|| backup.pin.is_none() && !cluster.policy(name).path.is_empty())
}
