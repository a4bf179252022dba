//! Table-driven tests of the voter planner: the desired set and the steps toward it.

use super::*;
use crate::fixture::member;

fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().map(|id| NodeId(*id)).collect()
}

fn quorum(voters: &[u64], learners: &[u64]) -> Quorum {
    let leader = voters.first().map(|id| NodeId(*id));
    Quorum { leader, voters: ids(voters), learners: ids(learners), caught_up: ids(learners), ..Quorum::default() }
}

/// Executes the plan until it converges, and returns the steps.
fn settle(members: &mut Vec<Member>, quorum: &mut Quorum, dead: &BTreeSet<NodeId>) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(step) = plan(members, quorum, dead, MAX_VOTERS) {
        match &step {
            Step::AddLearner(id) => {
                quorum.learners.insert(*id);
                quorum.caught_up.insert(*id);
            }
            Step::SetVoters(voters) => {
                let all: BTreeSet<_> = quorum.voters.union(&quorum.learners).copied().collect();
                quorum.learners = all.difference(voters).copied().collect();
                quorum.voters = voters.clone();
                quorum.leader = quorum.leader.filter(|id| voters.contains(id)).or(voters.first().copied());
            }
            Step::DropLearner(id) => drop(quorum.learners.remove(id)),
            Step::SetRole(id, role) => members.iter_mut().filter(|m| m.id == *id).for_each(|m| m.role = *role),
            Step::Remove(id) => members.retain(|member| member.id != *id),
        }
        steps.push(step);
        assert!(steps.len() < 50, "the plan must converge: {steps:?}");
    }
    steps
}

#[test]
fn voter_count_follows_member_count() {
    for (count, voters, standbys) in [(1, 1, 0), (2, 1, 1), (3, 3, 0), (4, 3, 1), (5, 5, 0), (9, 5, 2)] {
        let mut members: Vec<_> = (1..=count).map(|id| member(id, Role::Worker)).collect();
        let mut state = quorum(&[1], &[]);
        settle(&mut members, &mut state, &ids(&[]));
        assert_eq!((state.voters.len(), state.learners.len()), (voters, standbys), "{count} members");
        assert!(members.iter().all(|m| (m.role == Role::Voter) == state.voters.contains(&m.id)));
    }
}

#[test]
fn promotes_two_caught_up_learners_in_one_step() {
    let mut members: Vec<_> = (1..=3).map(|id| member(id, Role::Standby)).collect();
    let mut state = quorum(&[1], &[2, 3]);
    assert_eq!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetVoters(ids(&[1, 2, 3]))));

    state.caught_up.remove(&NodeId(3));
    assert!(!matches!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetVoters(_))));

    members[1].role = Role::Worker;
    assert_eq!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetRole(NodeId(2), Role::Standby)));
}

#[test]
fn replaces_dead_voter_only_with_standby() {
    let mut members: Vec<_> = (1..=4).map(|id| member(id, Role::Voter)).collect();
    let mut state = quorum(&[1, 2, 3], &[4]);
    settle(&mut members, &mut state, &ids(&[2]));
    assert_eq!(state.voters, ids(&[1, 3, 4]));

    let mut members: Vec<_> = (1..=3).map(|id| member(id, Role::Voter)).collect();
    let mut state = quorum(&[1, 2, 3], &[]);
    settle(&mut members, &mut state, &ids(&[2]));
    assert_eq!(state.voters, ids(&[1, 2, 3]));
}

#[test]
fn leaving_member_is_demoted_and_removed() {
    let mut members: Vec<_> = (1..=3).map(|id| member(id, Role::Voter)).collect();
    members[0].leaving = true;
    let mut state = quorum(&[1, 2, 3], &[]);

    let steps = settle(&mut members, &mut state, &ids(&[]));
    assert_eq!(steps.last(), Some(&Step::Remove(NodeId(1))));
    assert_eq!(members.len(), 2);
    assert_eq!(state.voters.len(), 1);
}

#[test]
fn zones_and_preferences_are_respected() {
    let mut members: Vec<_> = (1..=6).map(|id| member(id, Role::Worker)).collect();
    for (member, zone) in members.iter_mut().zip(["a", "a", "a", "b", "b", "c"]) {
        member.zone = zone.into();
    }
    members[3].voter = VoterPreference::Never;

    let state = Quorum { leader: Some(NodeId(1)), voters: ids(&[1]), ..Quorum::default() };
    assert_eq!(desired_voters(&members, &state, &ids(&[]), 3), ids(&[1, 5, 6]));

    members[1].voter = VoterPreference::Prefer;
    assert!(desired_voters(&members, &state, &ids(&[]), 3).contains(&NodeId(2)));
}

/// Runs the plan for `count` members with the given voters and learners, and returns the final voters.
fn settled(
    count: u64,
    voters: &[u64],
    learners: &[u64],
    dead: &[u64],
    change: impl Fn(&mut Member),
) -> BTreeSet<NodeId> {
    let role = |id| if voters.contains(&id) { Role::Voter } else { Role::Standby };
    let mut members: Vec<_> = (1..=count).map(|id| member(id, role(id))).collect();
    members.iter_mut().for_each(change);
    let mut state = quorum(voters, learners);
    state.leader = voters.iter().find(|id| !dead.contains(id)).map(|id| NodeId(*id));
    state.caught_up = state.caught_up.difference(&ids(dead)).copied().collect();
    settle(&mut members, &mut state, &ids(dead));
    state.voters
}

#[test]
fn replaced_voters_do_not_regain_vote() {
    for (count, voters, learners, dead, expect) in [
        (7, &[1, 2, 3, 4, 5][..], &[6, 7][..], &[5][..], &[1, 2, 3, 4, 6][..]),
        (7, &[1, 2, 3, 4, 6], &[7], &[4, 5], &[1, 2, 3, 6, 7]),
        // The dead voter came back and waits as a standby.
        (7, &[1, 2, 3, 6, 7], &[], &[], &[1, 2, 3, 6, 7]),
        (7, &[1, 2, 3, 6, 7], &[4, 5], &[2], &[1, 3, 4, 6, 7]),
        // The leader died and another was elected.
        (4, &[1, 2, 3], &[4], &[1], &[2, 3, 4]),
        // No replacement is left, and the set never shrinks.
        (5, &[1, 2, 3, 4, 5], &[], &[4, 5], &[1, 2, 3, 4, 5]),
        (3, &[1, 2, 3], &[], &[2, 3], &[1, 2, 3]),
    ] {
        assert_eq!(settled(count, voters, learners, dead, |_| {}), ids(expect), "{voters:?} of {count}, dead {dead:?}");
    }
}

#[test]
fn never_voter_is_not_promoted_and_is_demoted() {
    let never = |of: u64| {
        move |member: &mut Member| {
            if member.id == NodeId(of) {
                member.voter = VoterPreference::Never;
            }
        }
    };
    assert_eq!(settled(4, &[1, 2, 3], &[], &[2], never(4)), ids(&[1, 2, 3]));
    assert_eq!(settled(4, &[1, 2, 3], &[4], &[], never(2)), ids(&[1, 3, 4]));
    assert_eq!(settled(4, &[1, 2, 3], &[4], &[], never(1)), ids(&[2, 3, 4]));
}

#[test]
fn voters_spread_over_new_zones_and_converge() {
    let zones = |zones: &'static str| {
        move |member: &mut Member| {
            let at = usize::try_from(member.id.0 - 1).unwrap();
            member.zone = zones[at..=at].into();
        }
    };
    for (names, voters, learners, dead, expect) in [
        // One voter per zone, as soon as there are three zones.
        ("aabc", &[1, 2, 3][..], &[4][..], &[][..], &[1, 3, 4][..]),
        ("aabb", &[1, 2, 3], &[4], &[], &[1, 2, 3]),
        ("aaaa", &[1, 2, 3], &[4], &[], &[1, 2, 3]),
        // A zone failed, so its voter moves to another zone.
        ("abca", &[1, 2, 3], &[4], &[3], &[1, 2, 4]),
        ("abcabc", &[1, 2, 3, 4, 5], &[6], &[3], &[1, 2, 4, 5, 6]),
    ] {
        let count = names.len() as u64;
        assert_eq!(settled(count, voters, learners, dead, zones(names)), ids(expect), "{names}, dead {dead:?}");
    }
}

#[test]
fn caught_up_standby_replaces_dead_voter_before_better_candidate() {
    let mut members: Vec<_> = (1..=4).map(|id| member(id, Role::Voter)).collect();
    members.push(member(5, Role::Standby));
    members[3].role = Role::Standby;
    (0..4).for_each(|at| members[at].zone = "a".into());
    members[4].zone = "b".into();
    members.push(Member { voter: VoterPreference::Never, ..member(6, Role::Worker) });

    let mut state = quorum(&[1, 2, 3], &[4, 5]);
    state.caught_up = ids(&[4]);
    assert_eq!(plan(&members, &state, &ids(&[3]), 3), Some(Step::SetVoters(ids(&[1, 2, 4]))));
    assert!(!matches!(plan(&members, &state, &ids(&[]), 3), Some(Step::SetVoters(_))), "no voter is dead");
}

#[test]
fn rejects_removal_that_would_lose_quorum() {
    for (count, voters, unreachable, leaver, expect) in [
        (1, &[1][..], &[][..], 1, Some("is the last member")),
        (3, &[1, 2, 3], &[3], 3, None),
        (3, &[1, 2, 3], &[3], 2, None),
        (4, &[1, 2, 3], &[3, 4], 2, Some("1 of 3 voters would be alive")),
        (4, &[1, 2, 3], &[3, 4], 4, None),
        (5, &[1, 2, 3, 4, 5], &[4, 5], 5, None),
        (2, &[1], &[], 2, None),
        (2, &[1], &[2], 1, Some("start n2 again, or repair the network")),
    ] {
        let members: Vec<_> = (1..=count).map(|id| member(id, Role::Voter)).collect();
        let leaver = &members[leaver - 1];
        let message = check_removable(&members, &quorum(voters, &[]), &ids(unreachable), leaver, MAX_VOTERS);
        let message = message.err().map(|error| error.to_string());
        match expect {
            None => assert_eq!(message, None, "{leaver:?}"),
            Some(part) => {
                assert!(message.as_ref().is_some_and(|message| message.contains(part)), "{message:?} lacks {part:?}")
            }
        }
    }
}

#[test]
fn dead_member_is_not_promoted() {
    let mut members = vec![member(1, Role::Voter), member(2, Role::Standby)];
    members[0].leaving = true;
    let state = quorum(&[1], &[2]);

    assert_eq!(plan(&members, &state, &ids(&[2]), 5), None, "the leaving member waits for a successor");
    assert_eq!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetVoters(ids(&[2]))));
}

#[test]
fn dead_voter_is_not_replaced_by_dead_newcomer() {
    let mut members: Vec<_> = (1..=6).map(|id| member(id, Role::Voter)).collect();
    members.iter_mut().for_each(|one| one.zone = "a".into());
    members[5] = member(6, Role::Standby);
    let mut state = quorum(&[1, 2, 3, 4, 5], &[6]);
    state.caught_up.remove(&NodeId(6));
    assert_eq!(
        plan(&members, &state, &ids(&[5, 6]), 5),
        Some(Step::DropLearner(NodeId(6))),
        "the voter set is unchanged"
    );
}

#[test]
fn rolled_back_voter_is_demoted_and_promoted_again() {
    let mut members: Vec<_> = (1..=3).map(|id| member(id, Role::Voter)).collect();
    let mut state = Quorum { rolled_back: ids(&[3]), ..quorum(&[1, 2, 3], &[]) };
    assert_eq!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetVoters(ids(&[1, 2]))));

    // As a learner it has no vote to lose. It first receives the log.
    state = Quorum { caught_up: ids(&[]), ..quorum(&[1, 2], &[3]) };
    assert_eq!(settle(&mut members, &mut state, &ids(&[])), [Step::SetRole(NodeId(3), Role::Standby)]);
    state.caught_up = ids(&[3]);
    assert_eq!(plan(&members, &state, &ids(&[]), 5), Some(Step::SetVoters(ids(&[1, 2, 3]))));

    // Without it, the remaining voters would have no quorum.
    let state = Quorum { rolled_back: ids(&[3]), ..quorum(&[1, 2, 3], &[]) };
    let voters: Vec<_> = (1..=3).map(|id| member(id, Role::Voter)).collect();
    assert_eq!(plan(&voters, &state, &ids(&[2]), 5), None);
}

#[test]
fn replaces_dead_one_of_four_voters_without_fifth() {
    let mut state = quorum(&[1, 2, 3, 4], &[5, 6]);
    state.caught_up.remove(&NodeId(6));
    for leaver in [3, 4] {
        let members: Vec<_> = (1..=6).map(|id| Member { leaving: id == leaver, ..member(id, Role::Standby) }).collect();
        assert_eq!(plan(&members, &state, &ids(&[4, 6]), 5), Some(Step::SetVoters(ids(&[1, 2, 3, 5]))), "{leaver}");
    }
}

#[test]
fn places_voters_by_site_and_connection() {
    use crate::reachability::Barrier;
    let mut members: Vec<_> = (1..=6).map(|id| member(id, Role::Worker)).collect();
    for (member, site) in members.iter_mut().zip(["", "home", "home", "home", "office", "mobile"]) {
        member.reachability.site = site.into();
    }
    members[4].reachability.barrier = Some(Barrier::StrictNat);

    let mut state = quorum(&[1], &[]);
    assert_eq!(desired_voters(&members, &state, &ids(&[]), 3), ids(&[1, 2, 6]));
    assert_eq!(desired_voters(&members[..5], &state, &ids(&[]), 5), ids(&[1, 2, 3]), "a fifth voter would be relayed");

    state.placement = Placement::OneSite;
    assert_eq!(desired_voters(&members, &state, &ids(&[]), 3), ids(&[2, 3, 4]));
    assert_eq!(desired_voters(&members, &state, &ids(&[3]), 3), ids(&[1, 2, 4]), "another site fills in");
}

#[test]
fn one_site_has_no_voters_elsewhere_if_it_has_three_members() {
    // The first member is the leader, and is not at the home site.
    for (at_home, expect) in [(2, &[1, 2, 3][..]), (3, &[2, 3, 4]), (4, &[2, 3, 4]), (5, &[2, 3, 4, 5, 6])] {
        let mut members: Vec<_> = (1..=7).map(|id| member(id, Role::Worker)).collect();
        for (at, member) in members.iter_mut().enumerate() {
            member.reachability.site = if (1..=at_home).contains(&at) { "home".into() } else { format!("site-{at}") };
        }
        let mut state = Quorum { placement: Placement::OneSite, ..quorum(&[1], &[]) };
        settle(&mut members, &mut state, &ids(&[]));
        assert_eq!(state.voters, ids(expect), "{at_home} members at home");
    }
}

#[test]
fn demoted_leader_is_succeeded_by_a_live_voter_with_the_log() {
    let mut state = Quorum { caught_up: ids(&[1, 2, 3, 4]), ..quorum(&[2, 3, 4], &[1]) };
    assert_eq!(successor(&state, &ids(&[])), None);

    state.leader = Some(NodeId(1));
    assert_eq!(successor(&state, &ids(&[])), Some(NodeId(2)));

    state.caught_up.remove(&NodeId(3));
    assert_eq!(successor(&state, &ids(&[2])), Some(NodeId(4)));
}

#[test]
fn metered_member_gets_the_log_only_if_the_quorum_needs_it() {
    for (count, role) in [(1, Role::Voter), (2, Role::Worker), (3, Role::Voter), (4, Role::Worker), (5, Role::Worker)] {
        let mut members: Vec<_> = (1..=count).map(|id| member(id, Role::Worker)).collect();
        members[0].reachability.metered = true;

        settle(&mut members, &mut quorum(&[1], &[]), &ids(&[]));
        assert_eq!(members[0].role, role, "{count} members");
    }
}

#[test]
fn half_of_the_voters_is_no_majority() {
    for (dead, expected) in [(&[][..], true), (&[4], true), (&[3, 4], false), (&[5, 6], true)] {
        assert_eq!(has_live_majority(&ids(&[1, 2, 3, 4]), &ids(dead)), expected, "{dead:?}");
    }
    assert!(!has_live_majority(&ids(&[]), &ids(&[])));
}

#[test]
fn former_voter_sees_its_demotion_before_it_loses_the_log() {
    let demote = Step::SetRole(NodeId(2), Role::Standby);
    let drop_learner = Step::DropLearner(NodeId(2));
    let cases =
        [(Role::Voter, &[][..], &demote), (Role::Voter, &[2], &drop_learner), (Role::Standby, &[], &drop_learner)];

    for (role, dead, expected) in cases {
        let members = [member(1, Role::Voter), Member { leaving: true, ..member(2, role) }];
        assert_eq!(plan(&members, &quorum(&[1], &[2]), &ids(dead), 5).as_ref(), Some(expected), "{role:?} {dead:?}");
    }
}

#[test]
fn member_that_may_not_vote_never_receives_the_log() {
    for voter in [VoterPreference::Never, VoterPreference::Barred] {
        let members = [member(1, Role::Voter), Member { voter, ..member(2, Role::Worker) }];
        assert_eq!(plan(&members, &quorum(&[1], &[]), &ids(&[]), 5), None, "{voter:?}");
    }
}

#[test]
fn voters_that_may_not_vote_stay_if_no_other_member_can() {
    let members = [Member { voter: VoterPreference::Never, ..member(1, Role::Voter) }];
    assert_eq!(plan(&members, &quorum(&[1], &[]), &ids(&[]), 5), None);
}
