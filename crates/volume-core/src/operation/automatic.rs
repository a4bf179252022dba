//! Starts the operations that no user requests: a restore into a new volume or after a total loss, the return of a
//! volume whose deletion was undone, a failover, and the move of a volume whose node is going down or cannot run pods.

use super::start;
use crate::RestoreOptions;
use crate::backups;
use crate::changes::Changes;
use crate::cluster::{Cluster, Node, Placement, STATE, Volume};
use crate::failover::promotion;
use crate::record::{Outcome, Target};
use crate::rejection::Rejection;
use crate::step::Step;

/// Seconds between automatic restores that fail.
const RETRY_DELAY: i64 = 60;

/// The same for the promotion of a replica, which copies nothing.
const PROMOTION_RETRY_DELAY: i64 = 10;

/// What a total loss means for a volume.
#[derive(PartialEq, Eq)]
enum Recovery {
    /// There was none, or it is not known yet.
    Pending,
    /// The volume has its data, has no backup in S3, or can be rebuilt by its operator.
    Unnecessary,
    Necessary,
}

/// Returns the step that starts an automatic operation, or records why it cannot start. Returns `None` if none is due.
pub(super) fn next(cluster: &Cluster, name: &str, volume: &Volume, placement: &dyn Placement) -> Option<Step> {
    let record = &cluster.records[name];

    let recovery = recovery(cluster, name, volume);
    if recovery == Recovery::Unnecessary {
        let mut changes = Changes::default();
        changes.edit(cluster, name).recovered = cluster.total_loss_at;
        return Some(Step::Save(changes));
    }

    if !may_start(cluster, name) {
        return None;
    }

    if let Some(path) = deleted_directory(cluster, name, volume) {
        let started = start::adopt(cluster, name, &volume.node, path, false);
        return Some(Step::Save(started.unwrap_or_else(|why| record_failure(cluster, name, &why))));
    }

    let needs_failover = promotion::is_due(cluster, name);
    if recovery != Recovery::Necessary && !needs_failover && volume.source.is_none() {
        return leave_for_maintenance(cluster, name, placement).or_else(|| leave_unfit_node(cluster, name, placement));
    }

    // The listings show which volumes belong together.
    let is_promotion = needs_failover && record.replica.is_some();
    if !is_promotion && cluster.group(name).iter().any(|name| backups::requested_listing(cluster, name).is_some()) {
        return None;
    }

    let started = match &volume.source {
        Some(Ok(origin)) => start::fill(cluster, name, origin, placement),
        Some(Err(why)) => Err(Rejection::Snapshot(why.clone())),
        None if needs_failover && recovery != Recovery::Necessary => {
            promotion::start_automatic(cluster, name, placement)
        }
        None => promotion::check_no_newer_copy(cluster, name).and_then(|()| {
            let options = RestoreOptions { force: true, ..RestoreOptions::default() };
            start::restore(cluster, name, &options, !cluster.is_up(&volume.node), placement)
        }),
    };

    Some(Step::Save(started.unwrap_or_else(|why| record_failure(cluster, name, &why))))
}

/// Returns where a volume's node still keeps its directory, if a restore of the cluster has undone its deletion.
///
/// Another node's copy needs an operator, because any node could claim to have one.
fn deleted_directory<'a>(cluster: &'a Cluster, name: &str, volume: &Volume) -> Option<&'a str> {
    let copy = cluster.newer_copy(name).filter(|copy| copy.node == volume.node && cluster.is_up(&copy.node))?;
    copy.deleted_path.as_deref().filter(|_| cluster.records[name].is_missing())
}

/// Spaces out attempts that fail. One from before an outage does not delay the failover.
fn may_start(cluster: &Cluster, name: &str) -> bool {
    let record = &cluster.records[name];
    let Some(last) = record.outcome.as_ref().filter(|last| !last.is_success) else { return true };

    let precedes_outage = record.outage.as_ref().is_some_and(|outage| last.number < outage.number);
    let delay = if record.outage.is_some() && record.replica.is_some() { PROMOTION_RETRY_DELAY } else { RETRY_DELAY };
    precedes_outage || cluster.has_passed(last.at, delay)
}

/// Moves a volume to its replica once a drain or a shutdown has stopped its pods. If it cannot move, it waits.
fn leave_for_maintenance(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Option<Step> {
    if !cluster.records[name].is_in_maintenance || cluster.has_bound_pods(name) || cluster.is_lost(name) {
        return None;
    }

    let to = cluster.standby_node(name)?;
    start::relocate(cluster, name, Some(to), true, placement).ok().map(Step::Save)
}

/// Moves a readable volume off a node that cannot run its pods, if a drain would move it or it may fail over.
fn leave_unfit_node(cluster: &Cluster, name: &str, placement: &dyn Placement) -> Option<Step> {
    let volume = &cluster.volumes[name];
    if !volume.is_stranded || cluster.is_lost(name) {
        return None;
    }

    let may_move = cluster.failover(name).is_some() || cluster.requested_policy(name).moves_on_drain;
    if !may_move || !volume.pods.iter().any(|pod| pod.has_controller) {
        return None;
    }

    // A pod can also be pending for a reason that would follow it, such as a scheduling gate.
    let is_unfit = cluster.node(&volume.node).is_some_and(Node::is_unfit);
    if !is_unfit && placement.choose_node(name, Some(&volume.node)).is_ok() {
        return None;
    }

    let mut changes = cluster.drain(name, placement).ok()?;
    changes.warn(name, "MovingVolume", format!("Moving the volume, because node {} cannot run its pods", volume.node));
    Some(Step::Save(changes))
}

fn record_failure(cluster: &Cluster, name: &str, why: &Rejection) -> Changes {
    let message = format!("Cannot restore the volume: {why}");
    let outcome = Outcome { number: cluster.revision, at: cluster.now, is_success: false, message: message.clone() };

    let mut changes = Changes::default();
    changes.edit(cluster, name).outcome = Some(outcome);
    changes.warn(name, "VolumeRestoreFailed", message);
    changes
}

/// Decides whether a volume must be restored from S3 because the cluster has lost all of its machines.
fn recovery(cluster: &Cluster, name: &str, volume: &Volume) -> Recovery {
    let record = &cluster.records[name];
    if name == STATE || cluster.total_loss_at == record.recovered {
        return Recovery::Pending;
    }

    let may_have_backups =
        |target: &Target| target.location.is_s3() && (target.needs_listing || !target.backups.is_empty());
    if !record.targets.iter().any(may_have_backups) || cluster.serving_operator(name).is_some() {
        return Recovery::Unnecessary;
    }
    if cluster.node(&volume.node).is_none() {
        return Recovery::Necessary;
    }

    match record.usage.filter(|usage| cluster.is_up(&volume.node) && usage.after_loss == cluster.total_loss_at) {
        None => Recovery::Pending,
        Some(usage) if usage.is_missing => Recovery::Necessary,
        Some(_) => Recovery::Unnecessary,
    }
}
