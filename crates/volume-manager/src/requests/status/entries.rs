//! The entries about volumes and backups in the cluster's list of problems.

use node_base::handles::problems::VolumeProblems;
use node_base::handles::problems::{BACKUPS, CLUSTER, LOST_WRITES, Problem, VOLUMES};
use store::View;
use supervisor::Error;
use volume_core::{Cluster, Finding, STATE, Topic, describe};

use super::{general_problem, unmanaged};
use crate::inventory::{Inventory, InventoryReader};

/// The next step of a problem whose message already contains the advice.
const SEE_LISTS: &str = "see `mesh volume list` and `mesh backup list`";

impl VolumeProblems for InventoryReader {
    fn problems(&self, view: View, trusts_clocks: bool) -> Result<Vec<Problem>, Error> {
        let mut inventory = Inventory::load(self, view)?;
        if !trusts_clocks {
            // No backup is overdue at the epoch. The other problems do not depend on the time.
            inventory.cluster.now = 0;
        }

        let cluster = &inventory.cluster;
        let general = general_problem(&inventory).map(|message| Problem::warn(BACKUPS, message, SEE_LISTS).on(CLUSTER));
        let mut problems = Vec::from_iter(general);

        for name in cluster.records.keys() {
            let findings = cluster.findings(name);
            for topic in [Topic::Data, Topic::LostWrites, Topic::Protection] {
                problems.extend(entry(cluster, name, topic, &findings));
            }
        }

        for volume in unmanaged::all(&inventory).iter().filter(|volume| !volume.problems.is_empty()) {
            let subject = describe(&volume.name, &volume.record);
            let message = format!("{subject}: {}", volume.problems.join("; "));
            problems.push(Problem::warn(BACKUPS, message, SEE_LISTS).about(subject).on(CLUSTER));
        }
        Ok(problems)
    }
}

/// Combines a volume's findings of one topic, if it has any.
fn entry(cluster: &Cluster, name: &str, topic: Topic, findings: &[Finding]) -> Option<Problem> {
    let findings = findings.iter().filter(|finding| finding.topic == topic);
    let messages: Vec<&str> = findings.clone().map(|finding| finding.message.as_str()).collect();
    if messages.is_empty() {
        return None;
    }

    let subject = describe(name, &cluster.records[name]);
    let message = format!("{subject}: {}", messages.join("; "));

    let fixes: Vec<&str> = findings.filter_map(|finding| finding.fix.as_deref()).collect();
    let fix = if fixes.is_empty() { default_fix(cluster, name, &subject) } else { fixes.join("; ") };

    // Each voter counts as the node of the cluster's state, and a volume can outlive its member.
    let node = match cluster.volumes.get(name) {
        Some(volume) if name != STATE && cluster.node(&volume.node).is_some() => &volume.node,
        _ => CLUSTER,
    };

    let problem = match topic {
        Topic::Data => Problem::warn(VOLUMES, message, fix),
        Topic::LostWrites => Problem::fail(LOST_WRITES, message, fix),
        Topic::Protection => Problem::warn(BACKUPS, message, fix),
    };
    Some(problem.about(subject).on(node))
}

/// Returns the command that repeats what has failed, or else the one that shows the details.
fn default_fix(cluster: &Cluster, name: &str, claim: &str) -> String {
    let mut targets = cluster.records[name].active_targets();
    let has_failed = targets.any(|target| target.failure.is_some() || target.damage.is_some());

    match name {
        STATE if has_failed => "fix the cause, and run `mesh backup now`".to_owned(),
        STATE => "run `mesh backup list` for details".to_owned(),
        _ if has_failed => format!("fix the cause, and run `mesh volume backup {claim}`"),
        // A deleted claim's name no longer selects its volume.
        _ if !cluster.volumes.contains_key(name) => format!("run `mesh volume backups {name}` for details"),
        _ => format!("run `mesh volume backups {claim}` for details"),
    }
}
