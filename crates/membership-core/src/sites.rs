//! Groups members into sites: a configured zone, or else members within a few milliseconds of each other.
//!
//! Each member decides its own site, and compares itself only with older members, so the decisions cannot oscillate.
//! A new site takes the name of its oldest member.
//!
//! Age counts from a member's arrival on its current network. A member that moves becomes the youngest, so it adapts to
//! the members that stayed, and a site's name stays with the place (ADR 139).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Member, NodeId};

/// The site of the oldest member without a zone.
pub const DEFAULT: &str = "default";

/// A member joins a site that is at most this far away.
pub const JOIN_WITHIN: Duration = Duration::from_millis(5);

/// A member stays in its site up to this distance, so that jitter does not move it.
const STAY_WITHIN: Duration = Duration::from_millis(10);

/// How long round trips must exceed [`STAY_WITHIN`] before a member starts a new site. A busy machine also responds
/// slowly, especially at startup.
const LEAVE_AFTER: Duration = Duration::from_secs(30);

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
        (self.reachability.arrival, self.pod_ranges.first().copied(), self.id)
    }
}

/// Returns the arrival number that makes a member younger than all of `members`.
pub fn next_arrival<'a>(members: impl IntoIterator<Item = &'a Member>) -> u32 {
    let latest = members.into_iter().map(|member| member.reachability.arrival).max();
    latest.unwrap_or(0).saturating_add(1)
}

/// Makes a joining member the youngest, even if it has the pod range of a former member.
pub(crate) fn rank_last(joining: &mut Member, members: &[Member]) {
    if members.iter().any(|member| member.age_rank() > joining.age_rank()) {
        joining.reachability.arrival = next_arrival(members);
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

/// Chooses a member's site from successive measurements.
#[derive(Debug, Default)]
pub struct SiteChooser {
    /// Since when every measurement has put the member far from its site.
    far_since: Option<Duration>,
}

impl SiteChooser {
    /// Returns the site for `own` to record, given its distances to the [`anchors`] that responded. Returns `None` if
    /// it should stay and measure again soon. `now` is the time since any fixed moment.
    pub fn choose(
        &mut self,
        own: &Member,
        members: &[&Member],
        distances: &BTreeMap<NodeId, Distance>,
        now: Duration,
    ) -> Option<String> {
        let older = older(own, members);
        let current = &own.reachability.site;

        // Taking the time resets it. Only the last case below puts it back, so any other measurement restarts the wait.
        let far_since = self.far_since.take().unwrap_or(now);

        let is_near = |anchor: &&&Member| {
            let limit = if anchor.reachability.site == *current { STAY_WITHIN } else { JOIN_WITHIN };
            matches!(distances.get(&anchor.id), Some(Distance::Measured(round_trip)) if *round_trip <= limit)
        };

        if let Some(anchor) = older.iter().find(is_near) {
            return Some(anchor.reachability.site.clone());
        }

        let mut in_own_site = older.iter().filter(|member| member.reachability.site == *current);
        match in_own_site.find_map(|member| distances.get(&member.id)) {
            // Without a measurement, the member is the oldest of its site or the older ones are down. Neither is a
            // reason to move.
            None => Some(current.clone()),
            Some(Distance::Remote) => Some(name_for(own, members)),
            Some(Distance::Measured(_)) => {
                self.far_since = Some(far_since);
                (now >= far_since + LEAVE_AFTER).then(|| name_for(own, members))
            }
        }
    }
}

/// Returns the members without a zone that are older than `own`, oldest first. A member with a zone has none.
fn older<'a>(own: &Member, members: &[&'a Member]) -> Vec<&'a Member> {
    let is_measured = |member: &Member| own.zone.is_empty() && member.zone.is_empty();
    // After a move, `members` still has the older record of `own`.
    let is_older = |member: &&Member| member.id != own.id && is_measured(member) && member.age_rank() < own.age_rank();

    let mut older: Vec<&Member> = members.iter().copied().filter(is_older).collect();
    older.sort_by_key(|member| member.age_rank());
    older
}

/// Returns a label value that no site has. The member's name may belong to a site that it has left.
fn name_for(own: &Member, members: &[&Member]) -> String {
    let is_free =
        |name: &String| name.len() <= NAME_MAX && name != DEFAULT && members.iter().all(|member| member.site() != name);

    let preferred = [own.name.clone(), own.id.to_string()].into_iter().find(is_free);
    preferred.unwrap_or_else(|| format!("{}-{}", own.id, own.reachability.arrival))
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
            let mut chooser = SiteChooser::default();
            let choose = |now| chooser.choose(all[index], &all, &distances, now);
            members[index].reachability.site = [Duration::ZERO, LEAVE_AFTER].into_iter().find_map(choose).unwrap();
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
    fn only_a_lasting_delay_or_a_nat_starts_a_new_site() {
        let [near, far] = [1, 40].map(|millis| Distance::Measured(Duration::from_millis(millis)));
        // Each measurement has its time in seconds, and the expected choice.
        let cases = [
            vec![(0, far, None), (29, far, None), (30, far, Some("n1")), (32, far, Some("n1"))],
            vec![(0, far, None), (20, near, Some("")), (40, far, None), (69, far, None), (70, far, Some("n1"))],
            vec![(0, Distance::Remote, Some("n1"))],
        ];
        let members = members(2);
        let all: Vec<&Member> = members.iter().collect();
        for case in cases {
            let mut chooser = SiteChooser::default();
            for (seconds, distance, expected) in &case {
                let distances = BTreeMap::from([(all[0].id, *distance)]);
                let site = chooser.choose(all[1], &all, &distances, Duration::from_secs(*seconds));
                assert_eq!(site.as_deref(), *expected, "at {seconds} s of {case:?}");
            }
        }
    }

    #[test]
    fn name_stays_with_the_place_when_its_oldest_member_travels() {
        let mut members = members(4);
        assert_eq!(settle(&mut members, &[0, 40, 40, 80], &[]), ["default", "n1", "n1", "n3"]);

        let elsewhere = members[1].id.to_string();
        for (position, expected) in [(80, "n3"), (120, &elsewhere), (40, "n1"), (120, &elsewhere), (0, "default")] {
            members[1].reachability.arrival = next_arrival(&members);
            assert_eq!(settle(&mut members, &[0, position, 40, 80], &[]), ["default", expected, "n1", "n3"]);
        }
    }

    #[test]
    fn new_router_renames_nothing() {
        let mut members = members(3);
        let before = settle(&mut members, &[0, 40, 40], &[]);

        for index in [2, 1, 0] {
            members[index].reachability.arrival = next_arrival(&members);
            assert_eq!(settle(&mut members, &[0, 40, 40], &[]), before);
        }
    }

    #[test]
    fn replacement_of_an_old_member_renames_nothing() {
        let mut members = members(3);
        assert_eq!(settle(&mut members, &[0, 0, 40], &[]), ["default", "default", "n2"]);

        let mut joining = members.remove(1);
        rank_last(&mut joining, &members);
        members.insert(1, joining);

        assert_eq!(settle(&mut members, &[0, 40, 40], &[]), ["default", "n2", "n2"]);
    }

    #[test]
    fn zone_is_the_site() {
        let mut members = members(3);
        members[0].zone = "eu".into();
        assert_eq!(settle(&mut members, &[0, 0, 50], &[]), ["eu", "default", "n2"]);
    }
}
