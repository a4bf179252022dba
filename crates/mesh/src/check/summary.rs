//! The health summary of `mesh status`: what the node knows, and a read through each member's API address.
//! `mesh check` runs more checks.

use membership::Role;

use super::machine::Machine;
use super::{
    Check, CheckResult, Finding, State, api, backups, consensus, evaluate_all, host, pods, reachability, resources,
    warn,
};
use crate::admin::api_probe::ApiProbes;
use crate::admin::status::Status;

/// The input of the health summary.
pub(crate) struct HealthInput {
    /// The status that the node returned.
    pub(crate) status: Status,
    /// Reads through the members' API addresses; absent if the node is not ready or runs an older release.
    pub(crate) api: Option<ApiProbes>,
    /// The local machine's resource usage.
    pub(crate) machine: Machine,
}

/// The checks, in output order. They have the same names as in `mesh check`.
const CHECKS: &[Check<HealthInput>] = &[
    Check { name: "ready", evaluate: |input| consensus::ready(&input.status) },
    Check {
        name: "api",
        evaluate: |input| api::evaluate(input.api.as_ref()).filter(|_| input.status.why_not_ready.is_none()),
    },
    Check { name: "voters", evaluate: |input| consensus::voters(&input.status) },
    Check { name: "members", evaluate: |input| non_voters(&input.status) },
    // One relay is enough for a healthy cluster, so only `mesh check` warns about it.
    Check {
        name: "relays",
        evaluate: |input| reachability::relays(&input.status).filter(|result| result.state == State::Fail),
    },
    Check { name: "dataplane", evaluate: |input| pods::dataplane(&input.status) },
    Check { name: "containerd", evaluate: |input| pods::containerd_down(input.status.containerd_down.as_ref()?) },
    Check { name: "disk space", evaluate: |input| resources::space(&input.machine) },
    Check { name: "routes", evaluate: |input| super::routes::evaluate(&input.status) },
    Check { name: "backups", evaluate: |input| backups::evaluate(&input.status) },
];

/// Returns the checks that warn or fail.
pub(crate) fn problems(input: &HealthInput) -> Vec<Finding> {
    let mut found = evaluate_all(CHECKS, input);
    found.extend(input.status.host.iter().flat_map(host::findings));
    found.retain(|one| one.result.state != State::Ok);
    found
}

/// Warns about unreachable non-voters.
fn non_voters(status: &Status) -> Option<CheckResult> {
    let unreachable = status.members.iter().filter(|member| !member.reachable && member.role != Role::Voter);
    let unreachable: Vec<_> = unreachable.map(|member| member.name.as_str()).collect();
    let message = format!("unreachable: {}", unreachable.join(", "));
    if unreachable.is_empty() { None } else { warn(message, consensus::unreachable_fix(status, &unreachable)) }
}
