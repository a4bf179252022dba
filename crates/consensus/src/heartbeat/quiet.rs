//! Decides which heartbeat RPCs a leader skips on links between sites (ADR 136).
//!
//! An RPC costs about five times as many bytes as a datagram, and tells a follower that has the whole log nothing new.
//! Reads and commits never rely on a skipped RPC, because openraft does not learn of it.

use std::collections::BTreeSet;
use std::time::Duration;

use net_cluster::{NodeId, Pace, Protocol};

use crate::heartbeat::state::RPC_PERIOD;
use crate::membership::{Follower, Status};
use crate::node::Inner;

/// Consecutive rounds of RPCs that a leader may skip. Each delays the replacement of a leader that can send but not
/// receive by one [`RPC_PERIOD`].
const MAX_SKIPPED_ROUNDS: u32 = 2;

/// Interval between RPCs to a learner that receives datagrams.
const LEARNER_RPC_PERIOD: Duration = Duration::from_secs(60);

/// Rounds per datagram to such a learner. With the default `leaderlessTimeout`, one may be lost.
const ROUNDS_PER_LEARNER_DATAGRAM: u32 = 2;

/// A leader's rounds of heartbeat RPCs, one per [`RPC_PERIOD`].
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    count: u32,
    /// Rounds since the last one that was sent.
    skipped: u32,
}

impl Rounds {
    /// Starts a round, and returns whether its RPCs must be sent. `voters` are the other voters.
    pub(crate) fn begin(&mut self, inner: &Inner, voters: &[NodeId]) -> bool {
        let status = inner.status();
        self.count = self.count.wrapping_add(1);

        let quiet = self.send_learner_datagrams(inner, &status);
        let has_only_quiet_learners = quiet == status.learners;
        inner.heartbeats.set_quiet_learners(quiet);

        let may_skip = self.skipped < MAX_SKIPPED_ROUNDS
            && has_only_quiet_learners
            // A long transfer times out unless the follower replies to heartbeats.
            && status.followers.iter().all(|follower| follower.lag == 0)
            && !has_local_quorum(inner, voters)
            && inner.heartbeats.confirmed_until(voters).is_some();
        if !may_skip {
            self.skipped = 0;
            return true;
        }

        // Every voter replied in the last round that was sent, and those replies stand in for this round's.
        self.skipped += 1;
        inner.contact.record();
        for voter in voters {
            inner.heartbeats.confirm(*voter);
        }

        false
    }

    /// Sends datagrams to the learners at other sites, and returns those that need no RPC.
    fn send_learner_datagrams(&self, inner: &Inner, status: &Status) -> BTreeSet<NodeId> {
        let tolerates_gaps = inner.config.leaderless_limit > RPC_PERIOD * ROUNDS_PER_LEARNER_DATAGRAM * 2;
        let is_datagram_due = !tolerates_gaps || self.count.is_multiple_of(ROUNDS_PER_LEARNER_DATAGRAM);

        let mut quiet = BTreeSet::new();
        for &Follower { id, lag, .. } in &status.followers {
            if !status.learners.contains(&id) || inner.dial.pace(id) == Pace::Local {
                continue;
            }

            let is_quiet = lag == 0 && inner.heartbeats.is_confirmed_within(id, LEARNER_RPC_PERIOD);

            // A datagram precedes each RPC, so that the response can confirm it.
            let needs_datagram = is_datagram_due || !is_quiet;
            if needs_datagram && !inner.dial.send_heartbeat(id, Protocol::Raft, status.term) {
                // There is no connection, and only an RPC opens one.
                inner.heartbeats.revoke(id);
            } else if is_quiet {
                quiet.insert(id);
            }
        }

        quiet
    }
}

/// Returns whether this node and the other `voters` at its site are a majority.
fn has_local_quorum(inner: &Inner, voters: &[NodeId]) -> bool {
    let local = voters.iter().filter(|id| inner.dial.pace(**id) == Pace::Local).count();
    (local + 1) * 2 > voters.len() + 1
}
