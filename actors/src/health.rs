//! The cluster's list of problems (ADR 140).
//!
//! Each node checks itself and publishes a summary through gossip. Each reader combines the summaries with its own view
//! of which members are reachable. Neither step needs a quorum or free disk space.

pub(crate) mod cluster;
mod dataplane;
mod debounce;
mod disks;
pub mod dns_probe;
pub mod host;
mod list;
pub(crate) mod monitor;
mod paths;
pub mod readiness;
mod release_0_2;
mod summary;
#[cfg(test)]
mod tests;
pub(crate) mod webhook;

use std::sync::Arc;
use std::time::Duration;

use self::list::MemberHealth;
use crate::context::Context;
use crate::context::problems::Problem;

/// The interval between a node's checks of itself. None of them sends a packet to another machine.
pub const PERIOD: Duration = Duration::from_secs(5);

/// How long a local service may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the cluster's problems, including those that this node has found since its last round of checks.
pub async fn problems(context: &Arc<Context>) -> Arc<Vec<Problem>> {
    cluster::scan(context).await;
    summary::publish_own(context, |_| {});
    update_list(context)
}

/// Returns whether a pod path is dead at this moment, even if that has not lasted long enough to be listed.
pub fn has_dead_path(context: &Context) -> bool {
    let paths = context.paths.borrow().clone().unwrap_or_default();
    let (_, problem) = paths::PathChecker::default().check(context.id(), &MemberHealth::of_all(context), &paths);
    problem.is_some()
}

/// Computes the list, and stores it for the dashboard and the metric.
fn update_list(context: &Context) -> Arc<Vec<Problem>> {
    let problems = Arc::new(list::combine(&MemberHealth::of_all(context)));
    context.problems.listed.send_replace(problems.clone());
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
