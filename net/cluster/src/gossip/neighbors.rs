//! Decides which members this node opens gossip links to. Does no I/O.
//!
//! Voters link to each other. Every other member links to one voter, and to two random non-voters with a lower ID. The
//! non-voters are therefore connected among themselves, and stay so if any one of them withholds entries.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use membership_core::Member;
use membership_core::decisions::{self, Roster};

use crate::{NodeId, Role};

/// While the voters respond, a non-voter dials only this many others, because a firewall may keep it from all of them.
const DIALED_MAX: usize = 4;

/// The purpose of one outgoing link. No two slots link to the same member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// From a voter to this voter.
    Voter(NodeId),
    /// From a non-voter to a voter.
    AnyVoter,
    /// To a non-voter with a lower ID.
    FirstLower,
    /// To another one.
    SecondLower,
    /// To a non-voter with a higher ID, while this node is cut off from the voters. Those do not dial a member that the
    /// voters report as unreachable.
    FirstHigher,
    /// To another one.
    SecondHigher,
}

impl Slot {
    pub(super) fn leads_to_voter(self) -> bool {
        matches!(self, Self::Voter(_) | Self::AnyVoter)
    }
}

/// The members that can be the other end of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choices {
    /// The members to dial, best first.
    pub(super) dialed: Vec<NodeId>,
    /// Further members with which an open link stays. A new neighbor costs a handshake and a lasting connection.
    kept: Vec<NodeId>,
}

impl Choices {
    pub(super) fn contains(&self, member: NodeId) -> bool {
        self.dialed.contains(&member) || self.kept.contains(&member)
    }
}

/// The links to keep.
pub type Plan = BTreeMap<Slot, Choices>;

/// Plans the links of the member `local`, which considers the members in `live` reachable.
pub fn plan(local: NodeId, roster: &Roster, live: &BTreeSet<NodeId>) -> Plan {
    let Some(local) = roster.members.iter().find(|member| member.id == local) else { return Plan::new() };
    let is_usable = |member: &Member| member.id == local.id || live.contains(&member.id);

    let voters = || roster.members.iter().filter(|member| member.role == Role::Voter);
    let has_majority = voters().filter(|voter| is_usable(voter)).count() * 2 > voters().count();
    let situation = Situation { local, has_majority, is_large: roster.members.len() > decisions::MEMBERS_MAX };

    let mut choices = Vec::new();
    for member in roster.members.iter().filter(|member| member.id != local.id) {
        choices.extend(situation.slots_for(member, live.contains(&member.id)).into_iter().map(|slot| (slot, member)));
    }

    // The hash makes the order random, but the same each time.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    choices.sort_by_cached_key(|(_, member)| {
        (member.reachability.metered, member.site() != local.site(), hasher.hash_one((local.id, member.id)))
    });

    let mut plan = Plan::new();
    for (slot, member) in choices {
        let Choices { dialed, kept } = plan.entry(slot).or_default();
        let is_promising = live.contains(&member.id) && dialed.len() < DIALED_MAX;

        if slot.leads_to_voter() || !has_majority || is_promising {
            dialed.push(member.id);
        } else {
            kept.push(member.id);
        }
    }
    plan
}

/// What the choice of every link depends on.
struct Situation<'a> {
    local: &'a Member,
    /// Whether this node can gossip with a majority of the voters. Only then does it know which non-voters are live.
    has_majority: bool,
    is_large: bool,
}

impl Situation<'_> {
    /// Returns the links whose other end `member` can be.
    fn slots_for(&self, member: &Member, is_live: bool) -> Vec<Slot> {
        let votes = self.local.role == Role::Voter;
        if member.role == Role::Voter {
            let slot = if votes { Slot::Voter(member.id) } else { Slot::AnyVoter };
            return Vec::from_iter(is_live.then_some(slot));
        }

        let is_lower = member.id < self.local.id;
        let is_costly = self.is_large || self.local.reachability.metered || member.reachability.metered;
        // While the voters are reachable, only a non-voter links to another, from the higher ID, and only if that is
        // cheap.
        if self.has_majority && (votes || is_costly || !is_lower) {
            return Vec::new();
        }

        if is_lower { vec![Slot::FirstLower, Slot::SecondLower] } else { vec![Slot::FirstHigher, Slot::SecondHigher] }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::KeyFingerprint;

    /// Returns members in three sites, of which the first five vote.
    fn roster(size: u64) -> Roster {
        let member = |id: u64| {
            let role = if id < 5 { Role::Voter } else { Role::Worker };
            let record = json!({
                "id": NodeId(id), "name": "", "key": KeyFingerprint([0; 32]), "addresses": [], "apiAddresses": [],
                "role": role, "zone": (id % 3).to_string(),
            });
            Arc::new(serde_json::from_value(record).unwrap())
        };

        Roster {
            revision: Default::default(),
            incarnation: 0,
            members: (0..size).map(member).collect(),
            features: Vec::new(),
            removed: Vec::new(),
        }
    }

    fn ids(range: impl Iterator<Item = u64>) -> BTreeSet<NodeId> {
        range.map(NodeId).collect()
    }

    /// Returns the links that the live members open.
    fn links(roster: &Roster, live: &BTreeSet<NodeId>) -> BTreeSet<[NodeId; 2]> {
        let mut links = BTreeSet::new();
        for local in live {
            for choices in plan(*local, roster, live).values() {
                let free = choices.dialed.iter().find(|id| live.contains(id) && !links.contains(&[*local, **id]));
                links.extend(free.map(|id| [*local, *id]));
            }
        }
        links
    }

    /// Returns the hops in which an entry of the last of `members` reaches the rest, through no other member.
    fn hops(links: &BTreeSet<[NodeId; 2]>, members: &BTreeSet<NodeId>) -> usize {
        let mut reached = BTreeSet::from([*members.last().unwrap()]);
        let mut hops = 0;

        while reached != *members {
            let touched = links.iter().filter(|ends| ends.iter().any(|end| reached.contains(end)));
            let next: BTreeSet<_> = touched.flatten().copied().filter(|id| members.contains(id)).collect();
            assert!(next.len() > reached.len(), "the members are not connected");
            reached = next;
            hops += 1;
        }
        hops
    }

    #[test]
    fn no_single_worker_can_separate_the_others() {
        let links = links(&roster(64), &ids(0..64));
        assert_eq!(hops(&links, &ids(0..64)), 3);
        assert!(links.len() <= 5 * 4 + 59 * 3);

        for silent in 5..64 {
            assert!(hops(&links, &ids((5..64).filter(|id| *id != silent))) <= 12);
        }
    }

    #[test]
    fn metered_members_and_those_of_a_large_cluster_have_one_link() {
        assert_eq!(links(&roster(257), &ids(0..257)).len(), 5 * 4 + 252);

        let mut roster = roster(20);
        Arc::make_mut(&mut roster.members[7]).reachability.metered = true;
        assert_eq!(links(&roster, &ids(0..20)).iter().filter(|ends| ends.contains(&NodeId(7))).count(), 1);
    }

    #[test]
    fn members_stay_connected_without_a_majority() {
        let survivors: [fn(&u64) -> bool; 3] = [|id| *id >= 5, |id| id % 3 == 1, |id| id % 7 == 6];

        for survives in survivors {
            for size in [8, 100] {
                let live = ids((0..size).filter(survives));
                assert!(hops(&links(&roster(size), &live), &live) <= 10);
            }
        }
    }

    #[test]
    fn neighbors_stay_when_the_cluster_grows_or_a_voter_doubts_them() {
        let mut before = roster(100);
        before.members.drain(20..99);
        let first = plan(NodeId(99), &before, &ids(0..100));
        let later = plan(NodeId(99), &roster(100), &ids((0..5).chain(20..100)));

        assert_eq!(first[&Slot::FirstLower].dialed.len(), DIALED_MAX);
        for neighbor in &first[&Slot::FirstLower].dialed {
            assert!(later[&Slot::FirstLower].contains(*neighbor));
        }
    }
}
