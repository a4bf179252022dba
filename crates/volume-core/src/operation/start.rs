//! Starts an operation for a volume and for those that belong with it.

use std::collections::{BTreeMap, BTreeSet};

use super::{end, members};
use crate::RestoreOptions;
use crate::backups::targets::search_new_bucket;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement, Volume};
use crate::failover::{promotion, replica};
use crate::record::{Backup, Location, Operation, Origin, Phase, Search, Target};
use crate::rejection::Rejection;

/// Starts moving a volume and its group to `to`, or to the best other node. `force` allows stopping pods that no
/// controller will recreate.
pub(crate) fn relocate(
    cluster: &Cluster,
    name: &str,
    to: Option<&str>,
    force: bool,
    placement: &dyn Placement,
) -> Result<Changes, Rejection> {
    existing(cluster, name)?;
    let to = placement.choose_node(name, to).map_err(Rejection::Placement)?;
    let guests = guests(cluster, name, &to, placement);
    let group = &cluster.group(name) | &guests;

    let mut pods = group.iter().flat_map(|name| &cluster.volumes[name].pods);
    if !force && let Some(pod) = pods.find(|pod| !pod.has_controller) {
        return Err(Rejection::BarePod(pod.name.clone()));
    }

    let mut changes = Changes::default();
    for member in &group {
        let is_there = cluster.volumes[member].node == to && cluster.records[member].operation.is_none();
        if member == name || !is_there {
            add_move(cluster, member, &to, &mut changes).map_err(|why| blame(cluster, name, member, why))?;
        }
    }

    let can_refresh = guests.is_empty() && group.iter().all(|member| replica::may_refresh(cluster, member));
    if can_refresh && replica::node(cluster, name) == Some(&to) {
        // Copying ahead shortens the downtime of running pods, and keeps a first copy within the rate limit.
        // Pods on a node that is not ready serve nobody, and may be stuck where they cannot be paused for a copy.
        let is_ready = cluster.node(&cluster.volumes[name].node).is_some_and(|node| !node.is_not_ready);
        let copies_ahead = (is_ready && cluster.has_bound_pods(name)) || replica::ready_node(cluster, name).is_none();
        let phase = if copies_ahead { Phase::Copying } else { Phase::Stopping };
        for operation in changes.records.values_mut().filter_map(|record| record.operation.as_mut()) {
            operation.uses_replica = true;
            operation.phase = phase;
        }
    }

    Ok(changes)
}

/// Returns the volumes outside a volume's group that its passing pods use, and that can move along so that those pods can
/// follow. A node that is going down or cannot run pods leaves no time to copy them.
fn guests(cluster: &Cluster, name: &str, to: &str, placement: &dyn Placement) -> BTreeSet<String> {
    let volume = &cluster.volumes[name];
    if volume.is_stranded || cluster.records[name].is_in_maintenance {
        return BTreeSet::new();
    }

    let group = cluster.group(name);
    let used = group.iter().flat_map(|name| &cluster.volumes[name].pods).flat_map(|pod| &pod.volumes);
    let outside = used.filter(|other| !group.contains(*other) && cluster.volumes[*other].node == volume.node);

    outside
        .filter(|other| placement.choose_node(other, Some(to)).is_ok())
        .flat_map(|other| cluster.group(other))
        .collect()
}

/// Replaces a lost volume, and those that belong with it, with their replicas on the node `to`.
pub(crate) fn promote(cluster: &Cluster, name: &str, to: &str) -> Result<Changes, Rejection> {
    let mut changes = Changes::default();

    for member in &cluster.group(name) {
        let time =
            cluster.records[member].ready_replica().and_then(|replica| replica.time).ok_or(Rejection::NoReplica)?;
        changes.edit(cluster, member).return_to_fallback();

        // It continues as a restore whose copy is ready.
        let operation = Operation {
            to: to.to_owned(),
            origin: Some(Origin { location: Location::Peer(to.to_owned()), time, ..Origin::default() }),
            phase: Phase::Stopping,
            is_failover: true,
            uses_replica: true,
            ..Operation::default()
        };
        add(cluster, member, operation, &mut changes).map_err(|why| blame(cluster, name, member, why))?;
    }

    Ok(changes)
}

/// Starts a restore on an operator's order. Unlike an automatic one, it loses nothing that the operator has not accepted.
pub(crate) fn requested_restore(
    cluster: &Cluster,
    name: &str,
    options: &RestoreOptions,
    placement: &dyn Placement,
) -> Result<Changes, Rejection> {
    if let Some(owner) = cluster.serving_operator(name).filter(|_| !options.force && cluster.is_lost(name)) {
        return Err(Rejection::Operator(owner.to_owned()));
    }

    let mut changes = restore(cluster, name, options, false, placement)?;

    for (member, record) in &mut changes.records {
        // The record of a source can have an operation of its own.
        let Some(operation) = record.operation.as_mut().filter(|operation| operation.number == cluster.revision) else {
            continue;
        };
        let Some(search) = &mut operation.search else { continue };

        search.needs_newest = options.backup.is_empty() && !options.allow_older;
        operation.ends_on_return = !options.force && cluster.volumes[member].is_initialized;
    }

    Ok(changes)
}

/// Starts restoring a volume together with those that were captured with it. If the node changes, the rest of its group
/// moves along.
///
/// `options.from` must be the name of a record.
pub(crate) fn restore(
    cluster: &Cluster,
    name: &str,
    options: &RestoreOptions,
    is_failover: bool,
    placement: &dyn Placement,
) -> Result<Changes, Rejection> {
    let volume = existing(cluster, name)?;
    let sources = sources(cluster, name, options)?;
    for member in sources.keys() {
        check_replaceable(cluster, member, options.force).map_err(|why| blame(cluster, name, member, why))?;
    }
    check_replica(cluster, name, options)?;
    if !options.force {
        promotion::check_no_newer_copy(cluster, name)?;
    }

    let to = destination(cluster, name, options.to.as_deref(), placement)?;

    // An operation that is waiting for a dead node would block its recovery.
    let is_stuck = |operation: &&Operation| {
        !cluster.is_up(&volume.node) && (operation.origin.is_none() || operation.to == volume.node)
    };
    let mut changes = match cluster.records[name].operation.as_ref().filter(is_stuck) {
        Some(operation) => end::abort(cluster, &members(cluster, operation), "a restore replaced it"),
        None => Changes::default(),
    };

    for (member, source) in &sources {
        let id = if member == name { options.backup.as_str() } else { "" };
        let operation =
            restore_with_search(cluster, source, id, &mut changes).map_err(|why| blame(cluster, name, member, why))?;
        let operation = Operation { to: to.clone(), is_failover, ..operation };
        add(cluster, member, operation, &mut changes).map_err(|why| blame(cluster, name, member, why))?;
    }

    // The pods also need their other volumes on the new node.
    for member in cluster.group(name).iter().filter(|member| !sources.contains_key(*member)) {
        let is_readable = cluster.is_up(&volume.node) && cluster.records[member].disk_fault.is_none();
        if to != volume.node && cluster.volumes[member].node == volume.node && is_readable {
            add_move(cluster, member, &to, &mut changes).map_err(|why| blame(cluster, name, member, why))?;
        }
    }

    Ok(changes)
}

/// Fills a new volume from a VolumeSnapshot.
pub(super) fn fill(
    cluster: &Cluster,
    name: &str,
    origin: &Origin,
    placement: &dyn Placement,
) -> Result<Changes, Rejection> {
    let to = destination(cluster, name, None, placement)?;
    let message = format!("Restoring the volume on node {to} from {}", end::describe(origin, cluster.now));

    let mut changes = Changes::default();
    add(cluster, name, Operation { to, origin: Some(origin.clone()), ..Operation::default() }, &mut changes)?;
    changes.note(name, "RestoringVolume", message);
    Ok(changes)
}

/// Makes a directory on a node the volume's content.
pub(crate) fn adopt(cluster: &Cluster, name: &str, node: &str, path: &str, force: bool) -> Result<Changes, Rejection> {
    check_replaceable(cluster, name, force)?;

    let operation = Operation {
        to: node.to_owned(),
        adopts: Some(path.to_owned()),
        // It continues as a restore whose copy is ready. A leader of release 0.2.0 finds no such copy, and gives up.
        origin: Some(Origin::default()),
        phase: Phase::Stopping,
        ends_on_return: !force && cluster.volumes[name].is_initialized,
        ..Operation::default()
    };

    let mut changes = Changes::default();
    add(cluster, name, operation, &mut changes)?;
    Ok(changes)
}

/// Maps each volume to restore to the volume whose backups it gets.
fn sources(cluster: &Cluster, name: &str, options: &RestoreOptions) -> Result<BTreeMap<String, String>, Rejection> {
    let source = options.from.as_deref().unwrap_or(name);
    let record = &cluster.records[source];
    if record.namespace != cluster.records[name].namespace {
        return Err(Rejection::OtherNamespace(source.to_owned()));
    }

    if record.targets.is_empty() {
        return Err(Rejection::NoBackup);
    }

    let mut sources = BTreeMap::from([(name.to_owned(), source.to_owned())]);
    if options.alone {
        return Ok(sources);
    }

    let backup: Option<&Backup> = match options.backup.as_str() {
        "" => record.newest(),
        id => record.backups().map(|(_, backup)| backup).find(|backup| backup.id.starts_with(id)),
    };
    let captured = backup.map_or(&[][..], |backup| &backup.companions);

    for member in cluster.group(name).into_iter().filter(|member| member != name) {
        let record = &cluster.records[&member];
        if source == name {
            let is_protected = cluster.policy(&member).has_backups() && record.newest().is_some();
            if captured.contains(&member) || (options.backup.is_empty() && is_protected) {
                sources.insert(member.clone(), member);
            }
            continue;
        }

        // A workload that was deleted and created again has new volumes, whose claims have the old names.
        let is_predecessor = |other: &&String| {
            cluster
                .records
                .get(*other)
                .is_some_and(|old| old.namespace == record.namespace && old.claim == record.claim)
        };
        if let Some(predecessor) = captured.iter().find(is_predecessor) {
            sources.insert(member, predecessor.clone());
        }
    }

    Ok(sources)
}

/// Returns a restore that first lists all of a volume's repositories, because they may differ from the record.
fn restore_with_search(
    cluster: &Cluster,
    source: &str,
    id: &str,
    changes: &mut Changes,
) -> Result<Operation, Rejection> {
    let record = changes.edit(cluster, source);
    for target in &mut record.targets {
        target.request_listing();
        // The data may have been copied to the new bucket since the last search.
        target.searched = None;
    }
    search_new_bucket(cluster, record);

    // This origin is only what a leader of release 0.2.0 would restore.
    let rank = |target: &&Target| (cluster.reaches(target), target.backups.last().map(Backup::order));
    let likely = record.targets.iter().max_by_key(rank).ok_or(Rejection::NoBackup)?;
    let origin = Origin::of(likely, &Backup { id: id.to_owned(), ..Backup::default() });

    let search = Search { volume: source.to_owned(), id: id.to_owned(), ..Search::default() };
    Ok(Operation { origin: Some(origin), search: Some(search), ..Operation::default() })
}

fn destination(
    cluster: &Cluster,
    name: &str,
    requested: Option<&str>,
    placement: &dyn Placement,
) -> Result<String, Rejection> {
    let current = &existing(cluster, name)?.node;
    match requested.filter(|node| node != current) {
        None if cluster.is_up(current) && cluster.records[name].disk_fault.is_none() => Ok(current.clone()),
        requested => placement.choose_node(name, requested).map_err(Rejection::Placement),
    }
}

/// Checks that replacing a volume's content loses no working data, unless `force` is set.
fn check_replaceable(cluster: &Cluster, name: &str, force: bool) -> Result<(), Rejection> {
    let volume = existing(cluster, name)?;
    if has_data(cluster, name) && !force { Err(Rejection::InUse(volume.node.clone())) } else { Ok(()) }
}

/// Returns whether a volume has data that its pods can use.
pub(super) fn has_data(cluster: &Cluster, name: &str) -> bool {
    let is_present = |volume: &Volume| volume.is_initialized && volume.lost_for.is_none();
    cluster.volumes.get(name).is_some_and(is_present) && !cluster.records[name].is_unusable()
}

/// Keeps a restore from losing more writes than a failover would.
fn check_replica(cluster: &Cluster, name: &str, options: &RestoreOptions) -> Result<(), Rejection> {
    let record = &cluster.records[name];
    let wants_newest = !options.force && options.backup.is_empty() && options.from.is_none();

    match record.ready_replica() {
        Some(replica) if wants_newest && cluster.is_up(&replica.node) && replica.time > record.last_backup() => {
            Err(Rejection::NewerReplica(replica.node.clone()))
        }
        _ => Ok(()),
    }
}

fn add_move(cluster: &Cluster, name: &str, to: &str, changes: &mut Changes) -> Result<(), Rejection> {
    add(cluster, name, Operation { to: to.to_owned(), ..Operation::default() }, changes)?;

    let from = &cluster.volumes[name].node;
    if from == to {
        return Err(Rejection::AlreadyThere(to.to_owned()));
    }
    if !cluster.is_up(from) {
        return Err(Rejection::NoSource(from.clone()));
    }
    if cluster.records[name].disk_fault.is_some() {
        return Err(Rejection::FailedDisk(from.clone()));
    }
    Ok(())
}

/// Puts an operation into a volume's record, and fills in its number and its source node.
fn add(cluster: &Cluster, name: &str, operation: Operation, changes: &mut Changes) -> Result<(), Rejection> {
    let from = existing(cluster, name)?.node.clone();
    let record = changes.edit(cluster, name);
    if record.operation.is_some() {
        return Err(Rejection::Busy);
    }
    if !cluster.is_up(&operation.to) {
        return Err(Rejection::NoDestination(operation.to));
    }

    if operation.origin.is_some() {
        record.keep_moved_copies();
    }

    // Storing an operation takes a revision, so the next one has a higher number.
    record.operation = Some(Operation { number: cluster.revision, from, ..operation });
    Ok(())
}

fn existing<'a>(cluster: &'a Cluster, name: &str) -> Result<&'a Volume, Rejection> {
    cluster.volumes.get(name).ok_or_else(|| Rejection::Deleted(name.to_owned()))
}

/// Names the volume that a rejection is about, unless it is the requested one.
fn blame(cluster: &Cluster, requested: &str, member: &str, why: Rejection) -> Rejection {
    if member == requested { why } else { Rejection::Companion(cluster.describe(member), why.into()) }
}
