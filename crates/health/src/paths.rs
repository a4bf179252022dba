//! Finds the members whose pods this node cannot reach.

use std::collections::{BTreeMap, BTreeSet};

use membership_core::NodeId;
use node_base::handles::problems::Problem;

use super::list::{Contact, MemberHealth};
use super::name_some;
use super::summary::OverlayState;

/// Decides which dead paths this node reports. If one node loses most of its paths, only that node reports them.
#[derive(Debug, Default)]
pub(crate) struct PathChecker {
    /// The members whose pods were reachable. Nothing else shows that a member without a summary runs pods.
    reached: BTreeSet<NodeId>,
    is_at_fault: bool,
}

impl PathChecker {
    /// Returns this node's overlay state, and a problem that names the members whose pods it cannot reach. `paths`
    /// holds whether the data plane reaches each member.
    pub(super) fn check(
        &mut self,
        local_id: NodeId,
        members: &[MemberHealth],
        paths: &BTreeMap<NodeId, bool>,
    ) -> (OverlayState, Option<Problem>) {
        self.reached.retain(|id| paths.is_empty() || paths.contains_key(id));
        self.reached.extend(paths.iter().filter(|(_, is_alive)| **is_alive).map(|(id, _)| *id));

        let mut peers: Vec<_> = members.iter().filter(|health| health.member.id != local_id).collect();
        peers.retain(|health| health.contact == Contact::Reachable && self.overlay(health) != OverlayState::Off);

        let mut dead: Vec<_> = peers.iter().filter(|health| paths.get(&health.member.id) == Some(&false)).collect();
        let state = if dead.len() * 2 > peers.len() { OverlayState::Isolated } else { OverlayState::Up };
        // With a single dead path, nothing shows which end is broken.
        self.is_at_fault = state == OverlayState::Isolated && dead.len() > 1;

        // An isolated member reports its dead paths itself.
        if state == OverlayState::Up {
            dead.retain(|health| self.overlay(health) != OverlayState::Isolated);
        }
        dead.sort_by_key(|health| &health.member.name);

        let names: Vec<_> = dead.iter().map(|health| &health.member.name).collect();
        let local = members.iter().find(|health| health.member.id == local_id);
        (state, local.and_then(|local| dead_paths_problem(local, &names)))
    }

    /// Returns whether the last check found this node to be the cause of its dead paths.
    pub(super) fn is_at_fault(&self) -> bool {
        self.is_at_fault
    }

    fn overlay(&self, health: &MemberHealth) -> OverlayState {
        match &health.summary {
            Some(summary) => summary.overlay,
            None if self.reached.contains(&health.member.id) => OverlayState::Up,
            None => OverlayState::Off,
        }
    }
}

/// Returns `None` if no member is `unreachable`.
fn dead_paths_problem(local: &MemberHealth, unreachable: &[&String]) -> Option<Problem> {
    let first = unreachable.first()?;
    let node = &local.member.name;
    let port = local.member.pods_endpoints().first().map_or(0, |address| address.port());

    Some(Problem::fail(
        "paths",
        format!("no pod traffic passes between {node} and {}", name_some(unreachable)),
        format!("open UDP port {port} on these nodes and their relays; test with `mesh ping {first}` on {node}"),
    ))
}
