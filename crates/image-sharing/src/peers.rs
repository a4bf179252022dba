//! Chooses the members to contact for images.

use std::sync::Arc;

use membership_core::{Member, Role};
use net_cluster::NodeId;
use node_base::handles::Members;

/// This node's current view of the members.
#[derive(Default)]
pub struct Peers {
    /// The other reachable members, those of this node's site first.
    reachable: Vec<Arc<Member>>,
    site: String,
    /// This node's role, once it is known.
    pub(crate) role: Option<Role>,
    /// The number of voters, reachable or not, including this node.
    pub(crate) voter_count: usize,
}

impl Peers {
    /// Lists the other members that are reachable now, those of this node's site first.
    pub fn of(members: &Members) -> Self {
        let Some(feed) = members.feed.get() else { return Self::default() };
        let local = feed.member(members.local_id);
        let site = local.map(|local| local.site().to_owned()).unwrap_or_default();

        let others = feed.members.iter().filter(|member| member.id != members.local_id);
        let mut reachable: Vec<_> =
            others.filter(|member| members.liveness.unreachable_for(member.id).is_none()).cloned().collect();
        reachable.sort_by_key(|member| member.site() != site);

        let voter_count = feed.members.iter().filter(|member| member.role == Role::Voter).count();
        Self { reachable, site, role: local.map(|local| local.role), voter_count }
    }

    /// Returns the other reachable members of this node's site.
    pub(crate) fn in_site(&self) -> Vec<NodeId> {
        self.reachable.iter().filter(|member| member.site() == self.site).map(|member| member.id).collect()
    }

    /// Returns the other reachable members with a role, those of this node's site first.
    pub fn with_role(&self, role: Role) -> Vec<NodeId> {
        self.reachable.iter().filter(|member| member.role == role).map(|member| member.id).collect()
    }

    /// Returns the other reachable members that store pushed images, those of this node's site first.
    pub(crate) fn replicas(&self) -> Vec<NodeId> {
        self.reachable.iter().filter(|member| is_replica(member.role)).map(|member| member.id).collect()
    }

    /// Returns a reachable member's name, or else its ID.
    pub fn name(&self, id: NodeId) -> String {
        let member = self.reachable.iter().find(|member| member.id == id);
        member.map_or_else(|| id.to_string(), |member| member.name.clone())
    }
}

/// Returns whether members with this role store the blobs of pushed images.
pub(crate) fn is_replica(role: Role) -> bool {
    matches!(role, Role::Voter | Role::Standby)
}
