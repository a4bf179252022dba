//! The cluster's list of problems (ADR 140).
//!
//! Each node checks itself and publishes a summary through gossip. Each reader combines the summaries with its own view
//! of which members are reachable. Neither step needs a quorum or free disk space.

pub mod cluster;
mod dataplane;
mod debounce;
mod detours;
mod disks;
pub mod dns_probe;
pub mod fitness;
mod forwarding;
pub mod host;
mod list;
pub mod monitor;
mod objects;
pub mod overflow;
mod paths;
pub mod readiness;
mod registries;
mod releases;
mod settings;
mod summary;
#[cfg(test)]
mod tests;
pub mod timeline;
pub mod webhook;

use std::sync::Arc;
use std::time::Duration;

use net_cluster::Gossip;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{LocalNode, Members, PodPaths};

pub use self::cluster::Scanner;
use self::list::MemberHealth;

/// The interval between a node's checks of itself. None of them sends a packet to another machine.
pub const PERIOD: Duration = Duration::from_secs(5);

/// How long a local service may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle for publishing this node's problems and reading those of all members.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct HealthList {
    pub node: LocalNode,
    pub members: Members,
    pub gossip: Arc<Gossip>,
    pub problems: Arc<Problems>,
}

/// Returns the cluster's problems, including those that this node has found since its last round of checks.
pub async fn problems(scanner: &Scanner) -> Arc<Vec<Problem>> {
    scanner.scan().await;
    summary::publish_own(&scanner.health, |_| {});
    update_list(&scanner.health)
}

/// Returns whether a pod path is dead at this moment, even if that has not lasted long enough to be listed.
pub fn has_dead_path(health: &HealthList, paths: &PodPaths) -> bool {
    let paths = paths.get().unwrap_or_default();
    let (_, problem) =
        paths::PathChecker::default().check(health.members.local_id, &MemberHealth::of_all(health), &paths);
    problem.is_some()
}

/// Computes the list, and stores it for the dashboard and the metric.
fn update_list(health: &HealthList) -> Arc<Vec<Problem>> {
    let mut members = MemberHealth::of_all(health);
    if let Some(scanned) = &*health.problems.in_state.lock() {
        list::show_every_volume(&mut members, health.members.local_id, scanned);
    }

    let problems = Arc::new(list::combine(&members));
    health.problems.listed.send_replace(problems.clone());
    problems
}

/// Joins the first few names, and counts the rest.
fn name_some<T: AsRef<str>>(names: &[T]) -> String {
    const NAMED_MAX: usize = 5;

    let named: Vec<&str> = names.iter().take(NAMED_MAX).map(AsRef::as_ref).collect();
    match names.len() - named.len() {
        0 => named.join(", "),
        rest => format!("{} and {rest} more", named.join(", ")),
    }
}
