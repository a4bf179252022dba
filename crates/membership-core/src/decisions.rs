//! The latest admissions, changes and removals of members, in the form in which gossip carries them (ADR 134).

mod follower;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::sync::Arc;

pub use follower::{Follower, MEMBERS_MAX, Step};
use serde::{Deserialize, Serialize};
use store::{Revision, View};

use crate::{KeyFingerprint, Member, NodeId, features, former, keys, member};

/// The room for changes, which holds those of about 20 members. With its signature, the whole must fit into the 14 KiB
/// of a gossip entry.
const CHANGES_BYTES_MAX: usize = 12 << 10;

/// What a change takes in addition to its stored record. A removal has an ID and a key, but an empty record.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// The membership as one node knows it. The lists are sorted by ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// The roster includes every change up to this revision.
    pub revision: Revision,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// All members.
    pub members: Vec<Arc<Member>>,
    /// The feature level that each member supports.
    pub features: Vec<(NodeId, u32)>,
    /// The IDs and keys of former members.
    pub removed: Vec<(NodeId, KeyFingerprint)>,
}

/// A hash of the cluster's settings. A member whose own differs fetches the settings from a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsHash(pub u64);

/// Every change of the membership between two revisions. **Stable wire format:** JSON, which may gain fields.
///
/// One signature covers all of them, so a member that forwards them cannot leave one out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Decisions {
    incarnation: u64,
    /// The changes up to this revision did not fit.
    since: Revision,
    /// The revision of the last change.
    last_change: Revision,
    /// The revision at which the changes and the settings were read.
    revision: Revision,
    members: Vec<Arc<Member>>,
    features: Vec<(NodeId, u32)>,
    removed: Vec<(NodeId, KeyFingerprint)>,
    /// The number of all members, which exposes a roster that has diverged.
    member_count: usize,
    settings: SettingsHash,
}

impl Decisions {
    /// Reads as many of the latest changes as fit. Returns `None` if the view predates the cluster's bootstrap.
    pub fn of(view: &View, settings: SettingsHash) -> Option<Self> {
        let prefixes = [keys::MEMBERS, keys::FEATURES, keys::FORMERS];
        let mut changes: Vec<_> = prefixes.into_iter().flat_map(|prefix| view.range(prefix, None)).collect();
        changes.sort_by_key(|record| Reverse(record.modified));

        // Only changes after `since` are included. The cut therefore never splits the records of one transaction.
        let mut since = Revision(0);
        let mut size = 0;
        for record in &changes {
            size += record.body.head.len() + CHANGE_OVERHEAD_BYTES;
            if size > CHANGES_BYTES_MAX {
                since = record.modified;
                break;
            }
        }

        let mut removed = former::removed(view);
        removed.retain(|(id, _)| view.get(&keys::former(*id)).is_some_and(|record| record.modified > since));

        Some(Self {
            incarnation: member::cluster(view)?.incarnation,
            since,
            last_change: changes.first()?.modified,
            revision: view.revision(),
            members: member::changed(view, since).into_iter().map(Arc::new).collect(),
            features: features::reported_after(view, since).into_iter().collect(),
            removed,
            member_count: member::count(view),
            settings,
        })
    }

    /// Returns the revision that orders these decisions. A recovery advances it, so it also orders incarnations.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns whether these decisions are newer than `earlier` and say something else.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let differs = self.last_change != earlier.last_change
            || self.member_count != earlier.member_count
            || self.settings != earlier.settings;

        differs && self.revision > earlier.revision
    }

    /// Returns the roster after these changes, or `None` if it lacks earlier ones or belongs to another history.
    fn apply_to(&self, roster: &Roster) -> Option<Roster> {
        if roster.revision < self.since || roster.incarnation != self.incarnation {
            return None;
        }

        let removed_ids = || self.removed.iter().map(|(id, _)| *id);
        let members = amended(&roster.members, self.members.clone(), removed_ids(), |member| member.id);
        if members.len() != self.member_count {
            return None;
        }

        Some(Roster {
            revision: self.revision,
            incarnation: self.incarnation,
            members,
            features: amended(&roster.features, self.features.clone(), removed_ids(), |(id, _)| *id),
            removed: amended(&roster.removed, self.removed.clone(), std::iter::empty(), |(id, _)| *id),
        })
    }
}

/// Applies changes and removals to a list that is sorted by ID.
pub fn amended<T: Clone>(
    base: &[T],
    changed: Vec<T>,
    removed_ids: impl Iterator<Item = NodeId>,
    id: fn(&T) -> NodeId,
) -> Vec<T> {
    let mut items = base.to_vec();
    for item in changed {
        match items.binary_search_by_key(&id(&item), id) {
            Ok(index) => items[index] = item,
            Err(index) => items.insert(index, item),
        }
    }

    for former in removed_ids {
        if let Ok(index) = items.binary_search_by_key(&former, id) {
            items.remove(index);
        }
    }
    items
}
