//! Groups members into sites: a configured zone, or else members within a few milliseconds of each other.
//!
//! Each member decides its own site, and compares itself only with older members, so the decisions cannot oscillate.
//! A new site takes the name of its oldest member.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Member, NodeId};

/// The site of the oldest member without a zone.
pub const DEFAULT: &str = "default";

/// A member joins a site that is at most this far away.
const JOIN_WITHIN: Duration = Duration::from_millis(5);

/// A member stays in its site up to this distance, so that jitter does not move it.
const STAY_WITHIN: Duration = Duration::from_millis(10);

/// Maximum number of sites that a member compares itself with.
const ANCHORS_MAX: usize = 32;

/// The longest label value.
const NAME_MAX: usize = 63;

/// How far away another member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// On the same network, with this round trip.
    Measured(Duration),
    /// On the other side of a NAT or a relay, which can fail however short the round trip is.
    Remote,
}

impl Member {
    /// Returns the name of its site.
    pub fn site(&self) -> &str {
        [&self.zone, &self.reachability.site].into_iter().find(|name| !name.is_empty()).map_or(DEFAULT, String::as_str)
    }

    /// Pod ranges are allocated in order, so they approximate the order of joining.
    fn age_rank(&self) -> impl Ord + use<> {
        (self.pod_ranges.first().copied(), self.id)
    }
}

/// Returns the members that `own` measures: the oldest live one of each site that has a member older than `own`.
pub fn anchors<'a>(own: &Member, members: &[&'a Member], is_live: impl Fn(NodeId) -> bool) -> Vec<&'a Member> {
    let mut anchors: Vec<&Member> = Vec::new();
    for member in older(own, members).into_iter().filter(|member| is_live(member.id)) {
        if anchors.len() < ANCHORS_MAX && anchors.iter().all(|anchor| anchor.site() != member.site()) {
            anchors.push(member);
        }
    }
    anchors
}

/// Returns the site for `own` to record, given its distances to the [`anchors`] that responded.
pub fn choose(own: &Member, members: &[&Member], distances: &BTreeMap<NodeId, Distance>) -> String {
    let (older, current) = (older(own, members), &own.reachability.site);
    let is_near = |anchor: &&&Member| {
        let limit = if anchor.reachability.site == *current { STAY_WITHIN } else { JOIN_WITHIN };
        matches!(distances.get(&anchor.id), Some(Distance::Measured(round_trip)) if *round_trip <= limit)
    };
    if let Some(anchor) = older.iter().find(is_near) {
        return anchor.reachability.site.clone();
    }
    let is_far_from_own_site =
        older.iter().any(|member| member.reachability.site == *current && distances.contains_key(&member.id));
    if is_far_from_own_site { name_for(own) } else { current.clone() }
}

/// Returns the members without a zone that are older than `own`, oldest first. A member with a zone has none.
fn older<'a>(own: &Member, members: &[&'a Member]) -> Vec<&'a Member> {
    let is_older =
        |member: &&Member| own.zone.is_empty() && member.zone.is_empty() && member.age_rank() < own.age_rank();
    let mut older: Vec<&Member> = members.iter().copied().filter(is_older).collect();
    older.sort_by_key(|member| member.age_rank());
    older
}

/// Returns a label value that differs from the member's current site.
fn name_for(member: &Member) -> String {
    let is_usable = member.name.len() <= NAME_MAX && member.name != member.site() && member.name != DEFAULT;
    if is_usable { member.name.clone() } else { member.id.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Role, fixture};

    /// Members stand on a line at these positions, in milliseconds. They decide in turn, youngest first.
    fn settle(members: &mut [Member], positions: &[u64], dead: &[u64]) -> Vec<String> {
        for index in (0..members.len()).rev().cycle().take(members.len().pow(2)) {
            let all: Vec<&Member> = members.iter().collect();
            let distance = |anchor: &Member| {
                let millis = positions[index].abs_diff(positions[anchor.id.0 as usize]);
                (anchor.id, Distance::Measured(Duration::from_millis(millis)))
            };
            let distances = anchors(all[index], &all, |id| !dead.contains(&id.0)).into_iter().map(distance).collect();
            members[index].reachability.site = choose(all[index], &all, &distances);
        }
        members.iter().map(|member| member.site().to_owned()).collect()
    }

    fn members(count: u64) -> Vec<Member> {
        (0..count).map(|id| fixture::member(id, Role::Worker)).collect()
    }

    #[test]
    fn nearby_members_share_a_site() {
        assert_eq!(settle(&mut members(3), &[0, 1, 2], &[]), ["default"; 3]);
        assert_eq!(settle(&mut members(5), &[0, 40, 1, 41, 90], &[]), ["default", "n1", "default", "n1", "n4"]);
    }

    #[test]
    fn site_survives_jitter_and_outages_but_follows_a_move() {
        let mut members = members(3);
        assert_eq!(settle(&mut members, &[0, 40, 41], &[]), ["default", "n1", "n1"]);
        assert_eq!(settle(&mut members, &[0, 40, 48], &[]), ["default", "n1", "n1"]);
        assert_eq!(settle(&mut members, &[0, 40, 41], &[0, 1]), ["default", "n1", "n1"]);
        assert_eq!(settle(&mut members, &[0, 40, 2], &[]), ["default", "n1", "default"]);
    }

    #[test]
    fn zone_is_the_site() {
        let mut members = members(3);
        members[0].zone = "eu".into();
        assert_eq!(settle(&mut members, &[0, 0, 50], &[]), ["eu", "default", "n2"]);
    }
}
