//! Which members may make a call, or open a connection.
//!
//! A caller's role comes from the replicated membership and its authenticated key, never from what the caller claims.
//! Only the role is checked here. Each handler decides which objects a caller may access.

use crate::{Caller, Protocol, Role};

/// The members that may make a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every member, including workers.
    Members,
    /// Members that store the Raft log: voters and standbys.
    LogHolders,
    /// Only voters, which run the API servers and controllers.
    Voters,
}

impl Callers {
    pub(super) fn includes(self, role: Role) -> bool {
        match self {
            Self::Members => true,
            Self::LogHolders => matches!(role, Role::Voter | Role::Standby),
            Self::Voters => role == Role::Voter,
        }
    }
}

/// Returns whether `caller` may use `protocol` at all. If not, its connection is closed.
pub fn may_connect(protocol: Protocol, caller: Caller) -> bool {
    let callers = match protocol {
        // A member that repeats its join is told that it has already joined.
        Protocol::Join => return true,
        // The router authenticates its own connections.
        Protocol::Link => return false,
        Protocol::Raft => Callers::LogHolders,
        Protocol::Rpc | Protocol::Pipe | Protocol::Pods => Callers::Members,
    };

    matches!(caller, Caller::Member(_, role) if callers.includes(role))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn each_protocol_admits_its_roles_and_a_non_member_may_only_join() {
        let member = |role| Caller::Member(NodeId(1), role);
        let callers = [Caller::Anonymous, member(Role::Worker), member(Role::Standby), member(Role::Voter)];

        for (protocol, expect) in [
            (Protocol::Join, [true; 4]),
            (Protocol::Raft, [false, false, true, true]),
            (Protocol::Rpc, [false, true, true, true]),
            (Protocol::Pipe, [false, true, true, true]),
            (Protocol::Pods, [false, true, true, true]),
            (Protocol::Link, [false; 4]),
        ] {
            assert_eq!(callers.map(|caller| may_connect(protocol, caller)), expect, "{protocol:?}");
        }
    }
}
