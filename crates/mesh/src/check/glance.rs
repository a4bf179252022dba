//! The health summary of `mesh status`: what the node knows, and a read through each member's API address.
//! `mesh check` runs more checks.

use super::machine::Machine;
use super::{Finding, Row, State, Verdict, agreement, api, here, judge, pods, warn};
use crate::admin::api_probe::ApiProbes;
use crate::admin::status::Status;
use membership::Role;

/// What is looked at.
pub(crate) struct Glance {
    /// As the node tells it.
    pub(crate) status: Status,
    /// Reads through the members' API addresses; absent if the node is not ready or runs an older release.
    pub(crate) api: Option<ApiProbes>,
    /// The machine of both.
    pub(crate) machine: Machine,
}

/// In the order of their lines; each is called as in `mesh check`, where it is there, too.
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

/// What is not as it should be, with what helps.
pub(crate) fn problems(glance: &Glance) -> Vec<Finding> {
    let mut found = judge(ROWS, glance);
    found.retain(|one| one.verdict.state != State::Ok);
    found
}

/// Those without a vote.
fn others(status: &Status) -> Option<Verdict> {
    let silent = status.members.iter().filter(|member| !member.heard && member.role != Role::Voter);
    let silent: Vec<_> = silent.map(|member| member.name.as_str()).collect();
    let figure = format!("not heard: {}", silent.join(", "));
    if silent.is_empty() { None } else { warn(figure, agreement::bring_back(&silent)) }
}
