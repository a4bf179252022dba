//! What is known of the leader's signs of life, on both sides. Main type: [`Pulses`].

use std::{collections::BTreeMap, time::Duration};

use net_cluster::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A leader whose pulses arrive calls its followers only so often.
pub(crate) const CALL_PERIOD: Duration = Duration::from_secs(1);

/// How long the answer to a call is good: until the next, and half a second for its answer. Then the leader calls as often as it would pulse, and
/// only where no quorum answers that for the length of its lease it gives way.
pub(crate) const WORD_LASTS: Duration = Duration::from_millis(1500);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Pulses {
    /// When one came of the leader that this node follows, and its term.
    heard: Mutex<Option<(Instant, u64)>>,
    /// When followers said last that this node's arrive.
    arrived: Mutex<BTreeMap<NodeId, Instant>>,
    /// The term in which this node has handed leadership over.
    resigned: Mutex<Option<u64>>,
}

impl Pulses {
    /// The leader of this term lives.
    pub(crate) fn hear(&self, term: u64) {
        *self.heard.lock() = Some((Instant::now(), term));
    }

    /// When it showed that last.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.heard.lock().map(|(at, _)| at)
    }

    /// Whether those of this term's leader arrive here, as it is told when it calls. The next one may know of none.
    pub(crate) fn arrive_from(&self, term: u64) -> bool {
        self.heard.lock().is_some_and(|(at, of)| of == term && at.elapsed() < CALL_PERIOD * 2)
    }

    /// This follower says that they arrive there.
    pub(crate) fn note_arrival(&self, at: NodeId) {
        self.arrived.lock().insert(at, Instant::now());
    }

    /// Until when they are known to at all of these, if they are now.
    pub(crate) fn arrive_until(&self, followers: &[NodeId]) -> Option<Instant> {
        let (arrived, now) = (self.arrived.lock(), Instant::now());
        let oldest = followers.iter().try_fold(now, |oldest, id| Some(oldest.min(*arrived.get(id)?)))?;
        Some(oldest + WORD_LASTS).filter(|until| *until > now)
    }

    /// Another is to lead after this term: openraft takes no proposals any more, so nobody is to wait for this node.
    pub(crate) fn resign(&self, term: u64) {
        *self.resigned.lock() = Some(term);
    }

    /// Whether this node has handed over what it leads in this term.
    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        *self.resigned.lock() == Some(term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_sends_pulses_is_told_that_they_arrive() {
        let pulses = Pulses::default();
        assert!(!pulses.arrive_from(3));
        pulses.hear(3);
        assert!(pulses.arrive_from(3));
        assert!(!pulses.arrive_from(4), "the next leader may run a release that does not understand it");
    }
}
