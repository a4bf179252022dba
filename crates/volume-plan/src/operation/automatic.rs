//! Starts a restore into a new volume, after a total loss, or after the volume's node has died.

use super::start;
use crate::backups;
use crate::changes::Changes;
use crate::cluster::{Cluster, Placement, STATE, Volume};
use crate::record::{Outcome, Target};
use crate::rejection::Rejection;
use crate::requests::RestoreOptions;
use crate::step::Step;

/// Seconds between automatic restores that fail.
const RETRY_DELAY: i64 = 60;

/// What a total loss means for a volume.
#[derive(PartialEq, Eq)]
enum Recovery {
    /// There was none, or it is not known yet.
    Pending,
    /// The volume has its data, or has no backup in S3.
    Unnecessary,
    Necessary,
}

pub(super) fn next(cluster: &Cluster, name: &str, volume: &Volume, placement: &dyn Placement) -> Option<Step> {
    let record = &cluster.records[name];

    let recovery = recovery(cluster, name, volume);
    if recovery == Recovery::Unnecessary {
        let mut changes = Changes::default();
        changes.edit(cluster, name).recovered = cluster.total_loss_at;
        return Some(Step::Save(changes));
    }

    let has_timed_out =
        volume.lost_for.is_some_and(|lost| cluster.policy(name).restore_after.is_some_and(|after| lost >= after));
    let is_needed = recovery == Recovery::Necessary || has_timed_out || volume.source.is_some();
    let may_start =
        record.outcome.as_ref().is_none_or(|last| last.is_success || cluster.has_passed(last.at, RETRY_DELAY));
    if !is_needed || !may_start {
        return None;
    }

    // The listings show which volumes belong together.
    if cluster.group(name).iter().any(|name| backups::requested_listing(cluster, name).is_some()) {
        return None;
    }

    let started = match &volume.source {
        Some(Ok(origin)) => start::fill(cluster, name, origin, placement),
        Some(Err(why)) => Err(Rejection::Snapshot(why.clone())),
        None => {
            let options = RestoreOptions { force: true, ..RestoreOptions::default() };
            start::restore(cluster, name, &options, !cluster.is_up(&volume.node), placement)
        }
    };

    Some(Step::Save(started.unwrap_or_else(|why| record_failure(cluster, name, &why))))
}

fn record_failure(cluster: &Cluster, name: &str, why: &Rejection) -> Changes {
    let message = format!("Cannot restore the volume: {why}");
    let outcome = Outcome { number: cluster.revision, at: cluster.now, is_success: false, message: message.clone() };

    let mut changes = Changes::default();
    changes.edit(cluster, name).outcome = Some(outcome);
    changes.warn(name, "VolumeRestoreFailed", message);
    changes
}

fn recovery(cluster: &Cluster, name: &str, volume: &Volume) -> Recovery {
    let record = &cluster.records[name];
    if name == STATE || cluster.total_loss_at == record.recovered {
        return Recovery::Pending;
    }

    let may_have_backups =
        |target: &Target| target.location.is_s3() && (target.needs_listing || !target.backups.is_empty());
    if !record.targets.iter().any(may_have_backups) {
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
