//! The health summary of `mesh status`: what the node knows, and a read through each member's API address.
//! `mesh check` runs more checks.

use super::machine::Machine;
use super::{Finding, Row, State, Verdict, agreement, api, here, judge, pods, warn};
use crate::admin::api_probe::ApiProbes;
use crate::admin::status::Status;
use membership::Role;

/// The input of the health summary.
pub(crate) struct Glance {
    /// The status that the node returned.
    pub(crate) status: Status,
    /// Reads through the members' API addresses; absent if the node is not ready or runs an older release.
    pub(crate) api: Option<ApiProbes>,
    /// The local machine's resource usage.
    pub(crate) machine: Machine,
}

/// The checks, in output order. They have the same names as in `mesh check`.
const ROWS: &[Row<Glance>] = &[
    Row { name: "ready", judge: |glance| agreement::ready(&glance.status) },
    Row {
        name: "api",
        judge: |glance| api::evaluate(glance.api.as_ref()).filter(|_| glance.status.why_not_ready.is_none()),
    },
    Row { name: "voters", judge: |glance| agreement::voters(&glance.status) },
    Row { name: "members", judge: |glance| others(&glance.status) },
    Row { name: "dataplane", judge: |glance| pods::dataplane(&glance.status) },
    Row { name: "containerd", judge: |glance| pods::silent_containerd(glance.status.containerd_down.as_ref()?) },
    Row { name: "disk space", judge: |glance| here::space(&glance.machine) },
];

/// Returns the checks that warn or fail.
pub(crate) fn problems(glance: &Glance) -> Vec<Finding> {
    let mut found = judge(ROWS, glance);
    found.retain(|one| one.verdict.state != State::Ok);
    found
}

/// Warns about unreachable non-voters.
fn others(status: &Status) -> Option<Verdict> {
    let silent = status.members.iter().filter(|member| !member.heard && member.role != Role::Voter);
    let silent: Vec<_> = silent.map(|member| member.name.as_str()).collect();
    let figure = format!("unreachable: {}", silent.join(", "));
    if silent.is_empty() { None } else { warn(figure, agreement::bring_back(&silent)) }
}
