//! The caller table, which authorizes calls between nodes. **Stable interface.** It has one rule per protocol and
//! method range.
//!
//! A caller's role comes from the replicated membership and its authenticated key, never from what the caller claims.
//! The table authorizes by role only. Each method's handler decides which objects a caller may access.

use std::ops::RangeInclusive;

use crate::{Caller, Method, Protocol, Role};

/// A class of callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallerClass {
    /// Members and non-members.
    Anyone,
    /// Every member.
    Members,
    /// Members that store the Raft log: voters and standbys.
    LogHolders,
    Voters,
}

/// Allows a class of callers to call a range of methods.
struct Rule {
    protocol: Protocol,
    methods: RangeInclusive<u16>,
    callers: CallerClass,
}

const fn rule(protocol: Protocol, methods: RangeInclusive<u16>, callers: CallerClass) -> Rule {
    Rule { protocol, methods, callers }
}

/// Calls that match no rule are denied.
const TABLE: &[Rule] = &[
    // Joining. A member that repeats the request is told that it has already joined.
    rule(Protocol::Join, 0..=0, CallerClass::Anyone),
    // Append, vote, snapshot, leadership transfer.
    rule(Protocol::Raft, 0x000..=0x0ff, CallerClass::LogHolders),
    // Calls about the caller's own node: its membership feed, its status, leaving.
    rule(Protocol::Rpc, 0x000..=0x0ff, CallerClass::Members),
    // Proposals and read indexes, forwarded by API servers.
    rule(Protocol::Rpc, 0x100..=0x1ff, CallerClass::Voters),
    // Logs, exec and port forwarding for the callee's pods, already authorized by an API server. Also removal of
    // released volumes.
    rule(Protocol::Rpc, 0x200..=0x2ff, CallerClass::Voters),
    rule(Protocol::Gossip, 0..=0, CallerClass::Members),
    // An opaque byte stream. The user authenticates to the API server inside it.
    rule(Protocol::Pipe, 0..=0, CallerClass::Members),
    // Packets from the sender's own pod CIDRs. This protocol has no streams and therefore no methods.
    rule(Protocol::Pods, 0..=0, CallerClass::Members),
];

/// Returns whether `caller` may call `method`.
pub fn allowed(protocol: Protocol, method: Method, caller: Caller) -> bool {
    TABLE
        .iter()
        .any(|rule| rule.protocol == protocol && rule.methods.contains(&method.0) && rule.callers.includes(caller))
}

/// Returns whether `caller` may call any method of `protocol`. If not, its connection is closed.
pub fn may_connect(protocol: Protocol, caller: Caller) -> bool {
    TABLE.iter().any(|rule| rule.protocol == protocol && rule.callers.includes(caller))
}

impl CallerClass {
    fn includes(self, caller: Caller) -> bool {
        match (self, caller) {
            (Self::Anyone, _) | (Self::Members, Caller::Member(..)) => true,
            (Self::LogHolders, Caller::Member(_, role)) => matches!(role, Role::Voter | Role::Standby),
            (Self::Voters, Caller::Member(_, role)) => role == Role::Voter,
            (_, Caller::Anonymous) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    /// `expect` lists the results for an anonymous caller, a worker, a standby and a voter.
    fn check(protocol: Protocol, method: u16, expect: [bool; 4]) {
        let member = |role| Caller::Member(NodeId(1), role);
        let callers = [Caller::Anonymous, member(Role::Worker), member(Role::Standby), member(Role::Voter)];
        let got = callers.map(|caller| allowed(protocol, Method(method), caller));
        assert_eq!(got, expect, "{protocol:?} {method:#x}");
    }

    #[test]
    fn table_authorizes_each_role() {
        const NONE: [bool; 4] = [false; 4];
        const MEMBERS: [bool; 4] = [false, true, true, true];
        const LOG_HOLDERS: [bool; 4] = [false, false, true, true];
        const VOTERS: [bool; 4] = [false, false, false, true];
        for (protocol, ranges) in [
            (Protocol::Join, vec![(0, 0, [true; 4]), (1, u16::MAX, NONE)]),
            (Protocol::Raft, vec![(0, 0xff, LOG_HOLDERS), (0x100, u16::MAX, NONE)]),
            (Protocol::Rpc, vec![(0, 0xff, MEMBERS), (0x100, 0x2ff, VOTERS), (0x300, u16::MAX, NONE)]),
            (Protocol::Gossip, vec![(0, 0, MEMBERS), (1, u16::MAX, NONE)]),
            (Protocol::Pipe, vec![(0, 0, MEMBERS), (1, u16::MAX, NONE)]),
            (Protocol::Pods, vec![(0, 0, MEMBERS), (1, u16::MAX, NONE)]),
        ] {
            for (first, last, expect) in ranges {
                (first..=last).for_each(|method| check(protocol, method, expect));
            }
        }
    }

    #[test]
    fn non_member_may_only_join() {
        for (protocol, expect) in [
            (Protocol::Join, true),
            (Protocol::Raft, false),
            (Protocol::Rpc, false),
            (Protocol::Gossip, false),
            (Protocol::Pipe, false),
            (Protocol::Pods, false),
        ] {
            assert_eq!(may_connect(protocol, Caller::Anonymous), expect, "{protocol:?}");
        }
        assert!(!may_connect(Protocol::Raft, Caller::Member(NodeId(1), Role::Worker)));
    }
}
