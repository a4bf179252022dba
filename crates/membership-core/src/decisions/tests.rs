//! Tests decisions against the store that they were read from.

use store::{Command, Entry, Op, RequestId, State};

use super::*;
use crate::{Cluster, Role, bootstrap, fixture, remove};

const SETTINGS: SettingsHash = SettingsHash(1);

/// A store that applies commands in sequence.
#[derive(Default)]
struct World {
    state: State,
    index: u64,
}

fn cluster(incarnation: u64) -> Cluster {
    Cluster {
        id: "c".into(),
        incarnation,
        pod_ranges: Vec::new(),
        service_ranges: Vec::new(),
        node_prefix: 24,
        domain: "cluster.local".into(),
        quic_overlay: true,
    }
}

impl World {
    fn with_members(count: u64) -> Self {
        let mut world = Self::default();
        world.write(bootstrap(&cluster(0), &fixture::member(1, Role::Voter), &[], RequestId(0)).ops);
        for id in 2..=count {
            world.put(id, Role::Worker);
        }
        world
    }

    fn write(&mut self, ops: Vec<Op>) {
        self.index += 1;
        let command = Command { request: RequestId(self.index.into()), guards: Vec::new(), ops };
        self.state.apply(Entry { index: self.index, term: 1 }, &command);
    }

    fn put(&mut self, id: u64, role: Role) {
        let record = fixture::member(id, role);
        let claim = Op::Claim { name: keys::id_claim(record.id), owner: record.key.to_string().into() };
        self.write(vec![claim, member::put(keys::member(record.id), &record), features::report(record.id, 7)]);
    }

    fn remove(&mut self, id: u64) {
        self.write(remove(&fixture::member(id, Role::Worker), RequestId(0)).ops);
    }

    fn roster(&self) -> Roster {
        let view = self.state.view();
        Roster {
            revision: view.revision(),
            incarnation: member::cluster(&view).unwrap().incarnation,
            members: member::members(&view).into_iter().map(Arc::new).collect(),
            features: features::known(&view).into_iter().collect(),
            removed: former::removed(&view),
        }
    }

    fn decisions(&self) -> Decisions {
        Decisions::of(&self.state.view(), SETTINGS).unwrap()
    }
}

fn caught_up(roster: &Roster) -> Follower {
    let mut follower = Follower::default();
    follower.on_fetched(roster.revision);
    follower
}

#[test]
fn any_earlier_roster_becomes_the_current_one_or_is_rejected() {
    let mut world = World::with_members(3);
    let mut history = vec![world.roster()];

    for id in 4..80 {
        world.put(id, Role::Worker);
        match id % 3 {
            0 => world.remove(id - 2),
            1 => world.put(2, if id % 2 == 0 { Role::Standby } else { Role::Voter }),
            _ => {}
        }

        let decisions = world.decisions();
        let current = world.roster();
        assert!(serde_json::to_vec(&decisions).unwrap().len() < 13 << 10);

        for (age, earlier) in history.iter().rev().enumerate() {
            match decisions.apply_to(earlier) {
                Some(next) => assert_eq!(next, current),
                None => assert!(age >= 20, "a roster that is {age} joins old cannot follow"),
            }
        }
        history.push(current);
    }
    assert_eq!(world.decisions().apply_to(&history[0]), None);
}

#[test]
fn roster_that_missed_a_change_of_role_is_rejected() {
    // The number of members stays the same, so only the revision shows the gap.
    let mut world = World::with_members(80);
    let mut history = Vec::new();
    for id in 2..=80 {
        history.push(world.roster());
        world.put(id, Role::Standby);
    }

    let decisions = world.decisions();
    assert!(history[1..].iter().any(|roster| roster.revision == decisions.since), "some changes are left out");

    for earlier in &history {
        let expected = (earlier.revision >= decisions.since).then(|| world.roster());
        assert_eq!(decisions.apply_to(earlier), expected);
    }
}

#[test]
fn only_a_change_supersedes_decisions() {
    let mut world = World::with_members(3);
    let first = world.decisions();

    world.write(vec![member::put("unrelated".into(), &1)]);
    assert!(!world.decisions().supersedes(&first));
    assert!(Decisions { settings: SettingsHash(2), ..world.decisions() }.supersedes(&first));

    world.put(2, Role::Standby);
    assert!(world.decisions().supersedes(&first));
    assert!(!first.supersedes(&world.decisions()));
}

#[test]
fn follower_adopts_decisions_and_polls_only_with_a_reason() {
    let mut world = World::with_members(3);
    let before = world.roster();
    world.remove(3);
    let decisions = world.decisions();

    for (mut follower, settings, hears_voter, then) in [
        (caught_up(&before), SETTINGS, true, Step::Wait),
        (Follower::default(), SETTINGS, true, Step::Poll),
        (caught_up(&before), SettingsHash(2), true, Step::Poll),
        (caught_up(&before), SETTINGS, false, Step::Poll),
    ] {
        let step = follower.next(before.clone(), settings, Some(&decisions), hears_voter);
        assert_eq!(step, Step::Adopt(world.roster()));
        assert_eq!(follower.next(world.roster(), settings, Some(&decisions), true), then);

        follower.on_fetched(decisions.revision);
        assert_eq!(follower.fetched(), decisions.revision);
        assert_eq!(follower.next(world.roster(), SETTINGS, Some(&decisions), true), Step::Wait);
    }
}

#[test]
fn follower_polls_after_a_gap_or_a_recovery_and_in_a_large_cluster() {
    type Change = fn(&mut World);
    let cases: [(u64, Change); 3] = [
        (3, |world| (4..60).for_each(|id| world.put(id, Role::Worker))),
        (3, |world| world.write(vec![member::put(keys::CLUSTER.into(), &cluster(1))])),
        (MEMBERS_MAX as u64 + 1, |world| world.put(2, Role::Standby)),
    ];

    for (size, change) in cases {
        let mut world = World::with_members(size);
        let before = world.roster();
        change(&mut world);
        assert_eq!(caught_up(&before).next(before, SETTINGS, Some(&world.decisions()), true), Step::Poll);
    }
}

#[test]
fn old_decisions_undo_nothing() {
    let mut world = World::with_members(3);
    let replayed = world.decisions();
    let of_old_history = Decisions { revision: Revision(1000), ..world.decisions() };

    world.put(1, Role::Worker);
    assert_eq!(caught_up(&world.roster()).next(world.roster(), SETTINGS, Some(&replayed), true), Step::Wait);

    world.write(vec![member::put(keys::CLUSTER.into(), &cluster(1))]);
    assert_eq!(caught_up(&world.roster()).next(world.roster(), SETTINGS, Some(&of_old_history), true), Step::Wait);
}

#[test]
fn follower_keeps_polling_voters_that_were_rolled_back() {
    let mut world = World::with_members(3);
    let restored = world.roster();
    world.put(4, Role::Worker);
    let lost = world.decisions();

    let mut follower = caught_up(&world.roster());
    assert_eq!(follower.next(world.roster(), SETTINGS, Some(&lost), false), Step::Poll);

    follower.on_fetched(restored.revision);
    assert_eq!(follower.next(restored, SETTINGS, Some(&lost), true), Step::Poll);
}

#[test]
fn reads_the_stored_sample() {
    let stored = concat!(
        r#"{"incarnation":0,"since":1,"lastChange":2,"revision":3,"members":[],"features":[["0000000000000007",7]],"#,
        r#""removed":[],"memberCount":4,"settings":5}"#,
    );

    let decisions: Decisions = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&decisions).unwrap(), stored);
}
