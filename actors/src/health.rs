//! The cluster's list of problems (ADR 140).
//!
//! Each node checks itself and publishes a summary through gossip. Each reader combines the summaries with its own view
//! of which members are reachable. Neither step needs a quorum or free disk space.

pub(crate) mod cluster;
mod dataplane;
mod debounce;
mod detours;
mod disks;
pub mod dns_probe;
mod forwarding;
pub mod host;
pub(crate) mod hung_disks;
mod list;
pub(crate) mod monitor;
pub(crate) mod overflow;
mod paths;
pub mod readiness;
mod registries;
mod summary;
#[cfg(test)]
mod tests;
pub(crate) mod timeline;
pub(crate) mod webhook;

use std::sync::Arc;
use std::time::Duration;

use net_cluster::Gossip;

pub use self::cluster::Scanner;
use self::list::MemberHealth;
use crate::handles::problems::{Problem, Problems};
use crate::handles::{LocalNode, Members, PodPaths};

/// The interval between a node's checks of itself. None of them sends a packet to another machine.
pub const PERIOD: Duration = Duration::from_secs(5);

/// How long a local service may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle for publishing this node's problems and reading those of all members.
#[derive(Clone)]
pub struct HealthList {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) problems: Arc<Problems>,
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
    let problems = Arc::new(list::combine(&MemberHealth::of_all(health)));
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
