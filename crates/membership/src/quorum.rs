//! Describes Raft's voters and learners to the planners of [`membership_core::voters`].

use membership_core::voters::{Placement, Quorum};

/// Converts the Raft status to the planner's input.
pub fn quorum(status: &consensus::Status, placement: Placement) -> Quorum {
    let ready = status.followers.iter().filter(|follower| follower.caught_up && !follower.rolled_back);
    let rewound = status.followers.iter().filter(|follower| follower.rolled_back);
    Quorum {
        leader: status.leader,
        voters: status.voters.clone(),
        learners: status.learners.clone(),
        // The leader has the whole log even if it is not a voter, which happens if it was elected during its own
        // demotion.
        caught_up: ready.map(|follower| follower.id).chain(status.leader).collect(),
        rolled_back: rewound.map(|follower| follower.id).collect(),
        placement,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use membership_core::NodeId;

    use super::*;

    #[test]
    fn non_voting_leader_counts_as_caught_up() {
        let status = consensus::Status {
            leader: Some(NodeId(1)),
            voters: BTreeSet::from([NodeId(2), NodeId(3)]),
            learners: BTreeSet::from([NodeId(1)]),
            ..Default::default()
        };
        assert!(quorum(&status, Placement::default()).caught_up.contains(&NodeId(1)));
    }
}
