//! What a member publishes about its health. **Stable wire format**: JSON, which may gain fields.

use std::collections::BTreeMap;

use membership_core::fitness::{Fault, Faults, Fitness};
use net_cluster::gossip::SECTION_BYTES_MAX;
use node_base::handles::problems::{CLUSTER, Problem, without_secrets};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::HealthList;

/// The gossip section with a member's [`Summary`].
pub(crate) const OWN_SECTION: &str = "health";

/// The gossip section with the problems that a voter has found in the replicated state.
pub(crate) const CLUSTER_SECTION: &str = "health-cluster";

/// The subject of an entry that stands for the problems that did not fit.
pub(crate) const OMITTED: &str = "(more)";

/// The part of a section that is reserved for its other fields and for the [`OMITTED`] entry, in bytes.
const RESERVED_BYTES: usize = 400;

/// Maximum length of each text of a problem, in bytes.
const TEXT_BYTES_MAX: usize = 400;

/// A member's own health.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Summary {
    /// Whether the member has run for long enough to know its problems.
    pub(super) has_started: bool,
    pub(super) overlay: OverlayState,
    /// The only fault that release 0.4.0 knows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_hung_disk: bool,
    #[serde(skip_serializing_if = "Fitness::is_fit")]
    pub(super) fitness: Fitness,
    pub(super) problems: Vec<Problem>,
}

impl Summary {
    pub(super) fn fitness(&self) -> Fitness {
        let mut disk = Faults::default();
        disk.set(Fault::Disk, self.has_hung_disk);
        self.fitness | Fitness { failing: disk, recent: disk }
    }

    pub(super) fn set_fitness(&mut self, fitness: Fitness) {
        self.fitness = fitness;
        self.has_hung_disk = fitness.failing.contains(Fault::Disk);
    }
}

/// Tells the other members whether a dead path to this member's pods is theirs to report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum OverlayState {
    /// The member runs no pods, or its data plane is down.
    #[default]
    Off,
    /// Most of the member's paths are dead.
    Isolated,
    #[serde(other)]
    Up,
}

/// Publishes this node's current problems, after `change` has updated the other fields.
pub(crate) fn publish_own(health: &HealthList, change: impl FnOnce(&mut Summary)) {
    // An admin request must not overwrite what the monitor publishes at the same time.
    static UPDATING: Mutex<()> = Mutex::new(());
    let _guard = UPDATING.lock();

    let mut summary: Summary = published(health, OWN_SECTION).unwrap_or_default();
    change(&mut summary);
    summary.problems = fit(health.problems.own(), &health.node.name);
    publish(health, OWN_SECTION, &summary);
}

/// Returns a section of this node's record, which may date from before a restart.
pub(crate) fn published<T: DeserializeOwned>(health: &HealthList, section: &'static str) -> Option<T> {
    health.gossip.records().borrow().get(&health.members.local_id)?.section(section)
}

pub(crate) fn publish(health: &HealthList, section: &'static str, value: &impl Serialize) {
    if let Err(error) = health.gossip.publish(section, value) {
        warn!(%error, section, "failed to publish this node's health");
    }
}

/// Returns as many problems as fit into a section, and an entry for `node` that counts the rest.
pub(crate) fn fit(problems: Vec<Problem>, node: &str) -> Vec<Problem> {
    let total = problems.len();
    let mut free_bytes = SECTION_BYTES_MAX - RESERVED_BYTES - node.len();
    let mut fitting = Vec::new();

    for problem in by_priority(problems).into_iter().map(sanitized) {
        let bytes = serde_json::to_vec(&problem).map_or(usize::MAX, |json| json.len() + 1);
        if bytes <= free_bytes {
            free_bytes -= bytes;
            fitting.push(problem);
        }
    }

    if fitting.len() < total {
        fitting.push(omitted(total - fitting.len(), node));
    }
    fitting
}

/// Sorts failures first. The checks then take turns, so that a tenant's many routes cannot displace a failed backup.
pub(crate) fn by_priority(problems: Vec<Problem>) -> Vec<Problem> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for problem in problems {
        let count = counts.entry(problem.name.clone()).or_default();
        *count += 1;
        ranked.push((*count, problem));
    }

    ranked.sort_by_key(|(rank, problem)| (problem.state, *rank));
    ranked.into_iter().map(|(_, problem)| problem).collect()
}

pub(crate) fn omitted(count: usize, node: &str) -> Problem {
    let fix = match node {
        CLUSTER => "fix the listed ones first; `mesh check --kubeconfig FILE` names more routes and backups",
        _ => "fix the listed ones first",
    };
    Problem::warn("problems", format!("{count} more problems do not fit into the list"), fix).about(OMITTED).on(node)
}

/// Removes secrets, bounds the texts and makes each one line. The name becomes safe as the value of a metric's label.
pub(crate) fn sanitized(mut problem: Problem) -> Problem {
    problem.name.retain(|character| character.is_ascii_alphanumeric() || matches!(character, ' ' | '-'));
    problem.message = without_secrets(&problem.message);

    for text in [&mut problem.name, &mut problem.subject, &mut problem.message, &mut problem.suggested_fix] {
        *text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ");
    }
    problem
}
