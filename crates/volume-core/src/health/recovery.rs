//! Says what happens to a volume whose data is unavailable, and which command recovers it or restores its failover.

use super::{Finding, Topic};
use crate::cluster::Cluster;
use crate::failover::{LATE_NODE_DELAY, fence, promotion};
use crate::rejection::Rejection;
use crate::values::age;

/// Completes the `message` about an unavailable volume. `repair` is the step that gets the current data back.
pub(super) fn finding(cluster: &Cluster, name: &str, mut message: String, repair: Option<String>) -> Finding {
    let mut steps = Vec::from_iter(repair);

    match outlook(cluster, name) {
        Outlook::LeftToOperator { owner } => {
            message += &format!("; Mesh leaves it to the operator of {owner}, whose other members serve");
            steps.push(operator_step(cluster, name));
        }
        Outlook::FailsOver { delay } => message += &format!("; it fails over if that lasts for {}", age(delay)),
        Outlook::Waits { reason } => {
            message.extend(reason.map(|reason| format!("; {reason}")));
            if cluster.records[name].is_unconfirmed {
                steps.push("rejoin the former members that still have their disks, which loses no writes".to_owned());
            }

            match manual_step(cluster, name) {
                Ok(step) => steps.push(step),
                Err(obstacle) => {
                    message += &format!("; {obstacle}");
                    steps.extend(step_without_backup(cluster, name));
                }
            }
        }
    }

    Finding { topic: Topic::Data, message, fix: (!steps.is_empty()).then(|| steps.join("; ")) }
}

/// What happens unless a user steps in.
enum Outlook {
    LeftToOperator {
        /// The custom resource that controls the claim.
        owner: String,
    },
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
    if let Some(owner) = cluster.serving_operator(name) {
        return Outlook::LeftToOperator { owner: owner.to_owned() };
    }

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
    let condition = loss_condition(cluster, name);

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

/// Returns the step that is left if no copy can be used now. It gives the data up only if no copy is known to exist.
fn step_without_backup(cluster: &Cluster, name: &str) -> Option<String> {
    let record = &cluster.records[name];
    let volume = &cluster.volumes[name];

    if let Some(replica) = record.ready_replica().filter(|replica| cluster.node(&replica.node).is_some()) {
        return Some(format!("start {}, which has the replica", replica.node));
    }
    let may_have_backup = record.last_backup().is_some() || record.targets.iter().any(|target| target.needs_listing);
    if may_have_backup || volume.claim.is_none() {
        return None;
    }

    // Below an unreachable node, the list of problems shows only the steps that name `mesh volume`.
    Some(format!(
        "{} and `mesh volume list` shows no copy, run {}, which gives up all data of the volume",
        loss_condition(cluster, name),
        deletion_commands(cluster, name, &record.claim)
    ))
}

/// Returns the step that makes an operator replace a member. All volumes of that member get the same one.
fn operator_step(cluster: &Cluster, name: &str) -> String {
    let owner = &cluster.volumes[name].owner;
    let group = cluster.group(name);
    let owned = group.iter().filter(|member| cluster.volumes[*member].owner == *owner);
    let claims: Vec<&str> = owned.map(|member| cluster.records[member].claim.as_str()).collect();

    // This names `mesh volume` for the same reason as the step without a backup.
    format!(
        "{} and `mesh volume list` still shows that other members serve, run {}, so that the operator builds a new one",
        loss_condition(cluster, name),
        deletion_commands(cluster, name, &claims.join(" "))
    )
}

fn loss_condition(cluster: &Cluster, name: &str) -> String {
    let node = &cluster.volumes[name].node;
    if cluster.is_up(node) { "if the data is lost".to_owned() } else { format!("if {node} is permanently lost") }
}

/// Returns the commands that delete `claims` and a volume's pods.
fn deletion_commands(cluster: &Cluster, name: &str, claims: &str) -> String {
    let volume = &cluster.volumes[name];
    let kubectl = format!("kubectl -n {}", cluster.records[name].namespace);

    let mut commands = vec![format!("`{kubectl} delete pvc {claims} --wait=false`")];
    if !volume.pods.is_empty() {
        let pods: Vec<&str> = volume.pods.iter().map(|pod| pod.name.as_str()).collect();
        commands.push(format!("`{kubectl} delete pod {}`", pods.join(" ")));
    }

    // The pods of a dead member would stay terminating, and keep the claim.
    let node = &volume.node;
    if cluster.node(node).is_some() && !cluster.is_up(node) {
        commands.insert(0, format!("`mesh remove {node}`"));
    }

    commands.join(", then ")
}

/// Returns the step that gives a volume its failover back, if there is one for this reason.
pub(super) fn failover_step(cluster: &Cluster, why: &Rejection) -> Option<String> {
    match why {
        Rejection::TooFewVoters => {
            Some("add nodes: run `mesh token create`, and the command that it prints on each new machine".to_owned())
        }
        Rejection::ReplicaUnreachable(node) => Some(format!("start {node}, which has the replica")),
        Rejection::NoReplica => Some("wait until `mesh volume list` shows a ready replica".to_owned()),
        Rejection::Placement(reason) => Some(placement_step(cluster, reason)),
        _ => None,
    }
}

/// The record keeps only the sentence of the placement, which ends with a node and its state.
fn placement_step(cluster: &Cluster, reason: &str) -> String {
    let node_that = |state: &str| reason.strip_suffix(state)?.rsplit(' ').next();

    if let Some(node) = node_that(" is cordoned") {
        return format!("run `kubectl uncordon {node}`");
    }
    match node_that(" is not ready") {
        Some(node) if cluster.is_up(node) => format!("run `mesh check` on {node}, and repair what it finds"),
        Some(node) => format!("start {node}"),
        None => "let another node run its pods, or add one with `mesh token create`".to_owned(),
    }
}
