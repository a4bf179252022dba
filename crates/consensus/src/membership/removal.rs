//! Hides the state of a node that the cluster has removed from the Raft group.
//!
//! The leader stops replicating to a node before that node can learn of its removal, and the node may be down at the
//! time. Its log then says forever that it is a voter. It learns of the removal from other members, and must then look
//! like any other node without a log until a leader has brought it up to date again.

use store::{Revision, State, View};

use crate::node::{Inner, Node};

/// What other members have reported about this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Removal {
    /// The newest revision at which this node was known to be outside the group.
    revision: Revision,
    /// Whether it is still outside.
    is_removed: bool,
}

impl Node {
    /// Reports whether this node belongs to the Raft group at `revision` of the cluster's state.
    pub fn set_in_group(&self, in_group: bool, revision: Revision) {
        self.inner.removal.send_if_modified(|removal| {
            let before = *removal;
            removal.is_removed = !in_group;
            if !in_group {
                removal.revision = revision;
            }
            *removal != before
        });
    }
}

impl Inner {
    /// Returns whether this node's state predates its removal.
    pub(crate) fn is_obsolete(&self) -> bool {
        let removal = self.removal.borrow();
        let applied = self.published.view().revision();

        // A node that never held the log has no obsolete state to hide.
        applied.0 > 0 && applied < removal.revision
    }

    /// A node that was added again may be needed for an election before it has caught up.
    pub(crate) fn may_campaign(&self) -> bool {
        let is_removed = self.removal.borrow().is_removed;
        self.positions.may_vote() && !(is_removed && self.is_obsolete())
    }

    /// Returns the state that readers get, which is empty while it is obsolete.
    pub(crate) fn visible_view(&self) -> View {
        if self.is_obsolete() { State::default().view() } else { self.published.view() }
    }
}
