//! Decides which members this node opens gossip links to. Does no I/O.
//!
//! Normally the voters link to each other and every other member links to one voter, over connections that exist
//! anyway. A member that reaches no majority of the voters also links to non-voters. If every member links to a
//! reachable one with a lower ID, all of them are connected through the lowest.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use membership::NodeId;

/// What the choice needs to know about a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) id: NodeId,
    pub(super) site: &'a str,
    pub(super) is_voter: bool,
    pub(super) is_live: bool,
    /// Whether its release has signed gossip.
    pub(super) gossips: bool,
}

/// The purpose of one outgoing link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Slot {
    /// From a voter to this voter.
    Voter(NodeId),
    /// From a non-voter to a voter.
    AnyVoter,
    /// To a non-voter with a lower ID. There are two, so that one member cannot withhold records from this node.
    Lower { even_id: bool },
    /// To a non-voter with a higher ID, in case this node is the only one that is cut off from the voters.
    Higher,
}

impl Slot {
    pub(super) fn is_fallback(self) -> bool {
        matches!(self, Self::Lower { .. } | Self::Higher)
    }
}

/// The links to keep, each with the members that can be its other end, best first.
pub(super) type Plan = BTreeMap<Slot, Vec<NodeId>>;

/// Plans the links of `local`, which is one of `members`.
pub(super) fn plan(local: &Candidate<'_>, members: &[Candidate<'_>]) -> Plan {
    let voters = || members.iter().filter(|member| member.is_voter);
    let usable_voters = voters().filter(|voter| voter.id == local.id || voter.is_live && voter.gossips).count();
    let has_majority = usable_voters * 2 > voters().count();

    let mut choices = Vec::new();
    for member in members {
        if let Some(slot) = slot_for(local, member, has_majority) {
            choices.push((slot, member));
        }
    }

    // The hash spreads the links over the members, and keeps paths through the cluster short.
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    choices.sort_by_cached_key(|(_, member)| (member.site != local.site, hasher.hash_one((local.id, member.id))));

    let mut plan = Plan::new();
    for (slot, member) in choices {
        plan.entry(slot).or_default().push(member.id);
    }
    plan
}

/// Returns the link of `local` whose other end `member` can be.
fn slot_for(local: &Candidate<'_>, member: &Candidate<'_>, has_majority: bool) -> Option<Slot> {
    if member.id == local.id || !member.gossips {
        return None;
    }

    if member.is_voter {
        let slot = if local.is_voter { Slot::Voter(member.id) } else { Slot::AnyVoter };
        return member.is_live.then_some(slot);
    }

    if has_majority {
        return None;
    }
    Some(if member.id < local.id { Slot::Lower { even_id: member.id.0.is_multiple_of(2) } } else { Slot::Higher })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns members in three sites, of which the first five vote.
    fn cluster(size: u64, edit: impl Fn(&mut Candidate<'_>)) -> Vec<Candidate<'static>> {
        let candidate = |id: u64| {
            let site = ["a", "b", "c"][id as usize % 3];
            let mut member = Candidate { id: NodeId(id), site, is_voter: id < 5, is_live: true, gossips: true };
            edit(&mut member);
            member
        };
        (0..size).map(candidate).collect()
    }

    /// Returns the number of links, and the hops in which a record of the last member reaches all that gossip.
    fn links_and_hops(members: &[Candidate<'_>]) -> (usize, usize) {
        let running: Vec<_> = members.iter().filter(|member| member.is_live && member.gossips).collect();
        let mut links = Vec::new();
        for own in &running {
            for choices in plan(own, members).values() {
                links.extend(choices.iter().find(|id| members[id.0 as usize].is_live).map(|id| [own.id, *id]));
            }
        }

        let mut reached = BTreeSet::from([running.last().unwrap().id]);
        let mut hops = 0;
        while reached.len() < running.len() {
            let touched = links.iter().filter(|ends| ends.iter().any(|end| reached.contains(end)));
            let next: BTreeSet<_> = touched.flatten().copied().collect();
            assert!(next.len() > reached.len(), "the members are not connected");
            reached = next;
            hops += 1;
        }
        (links.len(), hops)
    }

    #[test]
    fn each_non_voter_has_one_link_while_a_majority_is_reachable() {
        assert_eq!(links_and_hops(&cluster(1000, |_| ())), (995 + 5 * 4, 3));
        assert_eq!(links_and_hops(&cluster(20, |member| member.is_live = member.id.0 >= 2)), (15 + 3 * 2, 3));
    }

    #[test]
    fn members_stay_connected_without_voters() {
        let faults: [fn(&mut Candidate<'_>); 4] = [
            |member| member.is_live = !member.is_voter,
            |member| member.gossips = !member.is_voter,
            |member| member.is_live = member.site == "b",
            |member| member.is_live = member.id.0 % 7 == 6,
        ];

        for fault in faults {
            for size in [8, 100] {
                let (links, hops) = links_and_hops(&cluster(size, fault));
                assert!(links <= 4 * size as usize && hops <= 10, "{links} links and {hops} hops among {size}");
            }
        }
    }
}
