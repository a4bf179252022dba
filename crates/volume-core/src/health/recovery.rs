//! Says what happens to a volume whose data is unavailable, and which command recovers it.

use super::{Finding, Topic};
use crate::cluster::Cluster;
use crate::failover::{LATE_NODE_DELAY, fence, promotion};
use crate::values::age;

/// Completes the `message` about an unavailable volume. `repair` is the step that gets the current data back.
pub(super) fn finding(cluster: &Cluster, name: &str, mut message: String, repair: Option<String>) -> Finding {
    let mut steps = Vec::from_iter(repair);

    match outlook(cluster, name) {
        Outlook::FailsOver { delay } => message += &format!("; it fails over if that lasts for {}", age(delay)),
        Outlook::Waits { reason } => {
            message.extend(reason.map(|reason| format!("; {reason}")));
            match manual_step(cluster, name) {
                Ok(step) => steps.push(step),
                Err(obstacle) => message += &format!("; {obstacle}"),
            }
        }
    }

    Finding { topic: Topic::Data, message, fix: (!steps.is_empty()).then(|| steps.join("; ")) }
}

/// What happens without an operator.
enum Outlook {
    FailsOver {
        /// In seconds.
        delay: i64,
    },
    Waits {
        /// Why a failover that was requested does not happen.
        reason: Option<String>,
    },
}

fn outlook(cluster: &Cluster, name: &str) -> Outlook {
    let record = &cluster.records[name];
    let Some(outage) = &record.outage else { return Outlook::Waits { reason: None } };

    if let Err(why) = promotion::check(cluster, name) {
        return Outlook::Waits { reason: Some(format!("it does not fail over, because {why}")) };
    }

    // An operator who knows that the node is dead need not wait, so this comes with the command.
    if cluster.awaits_late_node(name) {
        let reason = format!(
            "it fails over only {} after the cluster's start, because the node may be booting",
            age(LATE_NODE_DELAY)
        );
        return Outlook::Waits { reason: Some(reason) };
    }

    match record.outcome.as_ref().filter(|last| !last.is_success && last.number >= outage.number) {
        Some(failure) => Outlook::Waits { reason: Some(failure.message.clone()) },
        None => Outlook::FailsOver { delay: cluster.failover(name).map_or(0, |failover| failover.delay) },
    }
}

/// Why no command can recover a volume now.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("there is no backup")]
    NoBackup,
    #[error("its backups are unavailable")]
    Unavailable,
}

/// Returns the step that replaces the volume with its replica, or else with its latest backup.
fn manual_step(cluster: &Cluster, name: &str) -> Result<String, Obstacle> {
    let record = &cluster.records[name];
    let node = &cluster.volumes[name].node;
    let claim = cluster.describe(name);
    let condition =
        if cluster.is_up(node) { "if the data is lost".to_owned() } else { format!("if {node} is permanently lost") };

    if record.ready_replica().is_some_and(|replica| cluster.is_up(&replica.node)) {
        let is_fenced = cluster.group(name).iter().all(|member| fence::has_expired(cluster, member));
        let command = if is_fenced {
            format!("run `mesh volume failover {claim}`")
        } else {
            format!("make sure that its pods have stopped, and run `mesh volume failover {claim} --force`")
        };
        return Ok(format!("{condition}, {command}, which loses the writes since the replica's last refresh"));
    }

    if record.last_backup().is_none() {
        return Err(Obstacle::NoBackup);
    }
    if record.backups().all(|(target, _)| !cluster.reaches(target)) {
        return Err(Obstacle::Unavailable);
    }

    let selection = if cluster.volumes[name].lost_for.is_some() {
        // All volumes of a dead node get the same step, so that a list shows it once.
        format!("--node {node}")
    } else if record.is_unusable() {
        claim
    } else {
        format!("{claim} --force")
    };
    Ok(format!("{condition}, run `mesh volume restore {selection}`, which loses the writes since the last backup"))
}
