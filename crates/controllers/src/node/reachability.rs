//! Decides when the pods of an unreachable member stop serving. Pod readiness and EndpointSlices use the same rule.

use api_views::{Node, Taint};
use jiff::{SignedDuration, Timestamp};

use crate::view::Member;

/// The taint of an unreachable node.
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// The taint of a node that is ejected from running pods (ADR 170).
pub const UNFIT: &str = "mesh.dev/unfit";

/// How long a member must be unreachable to count as down. Missing heartbeats show in about two seconds, so the total
/// is under 5 s.
pub(crate) const MEMBER_GRACE: SignedDuration = SignedDuration::from_secs(2);

/// Returns when a member counts as lost, which may be in the future. A lost member is down, including its data plane.
pub(crate) fn lost_at(member: &Member) -> Option<Timestamp> {
    let outage = member.outage.filter(|outage| !outage.data_plane_reachable)?;
    outage.since.checked_add(MEMBER_GRACE).ok()
}

/// Returns whether a member counts as lost at `now`.
pub(crate) fn is_lost(member: &Member, now: Timestamp) -> bool {
    lost_at(member).is_some_and(|at| at <= now)
}

/// Returns whether a node has the unreachable taint.
///
/// The taint does not prove that the node is lost. A node whose control process restarts also has it, from its first
/// heartbeat until its kubelet posts a status.
pub(crate) fn has_unreachable_taint(node: &Node) -> bool {
    node.spec().taints().iter().any(|taint| taint.key() == UNREACHABLE)
}

/// Returns the taint of an ejected node.
pub(crate) fn unfit_taint(node: &Node) -> Option<&Taint> {
    node.spec().taints().iter().find(|taint| taint.key() == UNFIT)
}
