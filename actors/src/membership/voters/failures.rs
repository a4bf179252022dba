//! Decides what unfit members mean for the leadership and the voter set (ADR 170). Does no I/O.

use std::collections::BTreeSet;

use membership_core::NodeId;
use membership_core::voters::Quorum;

/// The members that do not work.
pub(super) struct Failures {
    pub(super) unreachable: BTreeSet<NodeId>,
    /// Those that have been unreachable for long enough to be replaced.
    pub(super) dead: BTreeSet<NodeId>,
    /// Those that are ejected from leading and voting.
    pub(super) unfit: BTreeSet<NodeId>,
    /// Those of them that have been failing for long enough to be replaced.
    pub(super) failed: BTreeSet<NodeId>,
}

impl Failures {
    /// Returns the voter that should take over from an unfit leader.
    pub(super) fn successor(&self, quorum: &Quorum) -> Option<NodeId> {
        if !self.unfit.contains(&quorum.leader?) {
            return None;
        }

        // The leader's own vote may never arrive, so the others must be able to elect the successor by themselves.
        let working = &(&quorum.voters - &self.unfit) - &self.unreachable;
        if working.len() * 2 <= quorum.voters.len() {
            return None;
        }

        working.intersection(&quorum.caught_up).next().copied()
    }

    /// Returns the members whose Raft role should go to another member, if there is one.
    pub(super) fn replaceable(&self, quorum: &Quorum) -> BTreeSet<NodeId> {
        // An unfit voter may still get some votes through. It must neither take the replacement that
        // an unreachable voter needs, nor lose its vote to an unreachable standby.
        let suspected = &self.unreachable - &self.dead;
        let is_group_reachable =
            quorum.voters.is_disjoint(&self.unreachable) && quorum.learners.is_disjoint(&suspected);

        if is_group_reachable { &self.dead | &self.failed } else { &self.dead | &(&self.failed - &quorum.voters) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(digits: &str) -> BTreeSet<NodeId> {
        digits.chars().map(|digit| NodeId(digit.to_digit(10).unwrap().into())).collect()
    }

    #[test]
    fn unfit_member_gives_way_only_to_working_ones() {
        let quorum = Quorum {
            leader: Some(NodeId(1)),
            voters: ids("123"),
            learners: ids("4"),
            caught_up: ids("1234"),
            ..Quorum::default()
        };

        // The unfit, unreachable and dead members; then the successor and the replaceable members.
        let cases = [
            ("healthy", ["", "", ""], None, ""),
            ("leader", ["1", "", ""], Some(2), "1"),
            ("follower", ["3", "", ""], None, "3"),
            ("majority", ["12", "", ""], None, "12"),
            ("leader beside an unreachable voter", ["1", "2", ""], None, ""),
            ("follower beside a dead voter", ["3", "2", "2"], None, "2"),
            ("follower beside an unreachable standby", ["3", "4", ""], None, ""),
            ("follower beside an unreachable worker", ["3", "5", ""], None, "3"),
            ("standby beside a dead voter", ["4", "2", "2"], None, "24"),
        ];

        for (name, [unfit, unreachable, dead], successor, replaceable) in cases {
            let failures =
                Failures { unfit: ids(unfit), failed: ids(unfit), unreachable: ids(unreachable), dead: ids(dead) };

            assert_eq!(failures.successor(&quorum), successor.map(NodeId), "{name}");
            assert_eq!(failures.replaceable(&quorum), ids(replaceable), "{name}");

            let at_first = Failures { failed: BTreeSet::new(), ..failures };
            assert_eq!(at_first.successor(&quorum), successor.map(NodeId), "{name}: the leadership moves at once");
            assert_eq!(at_first.replaceable(&quorum), ids(dead), "{name}: the vote moves later");
        }
    }
}
