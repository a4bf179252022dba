//! Decides when a member that does not receive the log takes the membership from gossip, and when from a voter.

use store::Revision;

use super::{Decisions, Roster, SettingsHash};

/// In a larger cluster, workers poll a voter. Every gossip exchange lists all members, so there it is batched for
/// seconds.
pub const MEMBERS_MAX: usize = 256;

/// What a follower does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Use this roster, and ask again.
    Adopt(Roster),
    /// Long-poll a voter, and ask again when it responds or gossip brings other decisions.
    Poll,
    /// Gossip will bring the next change.
    Wait,
}

/// What a member remembers between its steps. It begins with a poll.
#[derive(Clone, Debug, Default)]
pub struct Follower {
    /// The revision of the last response of a voter, even if nothing in it had changed.
    fetched: Revision,
    /// The revision of the last decisions that were adopted, or were already known.
    handled: Revision,
    /// Whether a voter has responded since the last reason to poll.
    is_caught_up: bool,
}

impl Follower {
    /// Returns the next step. `hears_voter` is whether this member gossips with a voter whose decisions it can
    /// verify. That is not so after a CA rotation, or in a partition.
    pub fn next(
        &mut self,
        mut roster: Roster,
        settings: SettingsHash,
        decisions: Option<&Decisions>,
        hears_voter: bool,
    ) -> Step {
        let is_large = roster.members.len() > MEMBERS_MAX;
        if is_large || !hears_voter {
            self.is_caught_up = false;
        }

        // A poll that found no change leaves the roster's own revision behind.
        roster.revision = roster.revision.max(self.fetched);
        if !is_large
            && let Some(decisions) = decisions
            && let Some(next) = self.handle(decisions, &roster, settings)
        {
            return Step::Adopt(next);
        }

        if self.is_caught_up { Step::Wait } else { Step::Poll }
    }

    /// Returns the revision from which the next poll asks for changes. It is zero before the first response.
    pub fn fetched(&self) -> Revision {
        self.fetched
    }

    /// Records that the member has taken the membership and the settings from a replica at this revision.
    pub fn on_fetched(&mut self, revision: Revision) {
        self.fetched = revision;

        // Voters whose disks were rolled back cannot supersede their own later decisions, so gossip stays outdated.
        self.is_caught_up = revision >= self.handled;
    }

    fn handle(&mut self, decisions: &Decisions, roster: &Roster, settings: SettingsHash) -> Option<Roster> {
        // Gossip can repeat old decisions, and can still carry those from before a recovery.
        if decisions.revision <= self.handled || decisions.incarnation < roster.incarnation {
            return None;
        }

        if decisions.revision <= roster.revision {
            self.handled = decisions.revision;
            return None;
        }

        let next = decisions.apply_to(roster);
        if next.is_some() {
            self.handled = decisions.revision;
        }

        // Only a voter can fill a gap in the changes, or provide the settings themselves.
        if next.is_none() || decisions.settings != settings {
            self.is_caught_up = false;
        }
        next
    }
}
