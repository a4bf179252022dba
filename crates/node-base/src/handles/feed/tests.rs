//! Tests incremental updates of the membership feed.

use std::collections::BTreeMap;

use membership_core::member::put;
use membership_core::{Role, VoterPreference, bootstrap, remove};
use store::{Command, Entry, Op, RequestId, State};

use super::*;

fn a_member(id: u64) -> Member {
    Member {
        id: NodeId(id),
        name: format!("n{id}"),
        key: membership_core::KeyFingerprint([id as u8; 32]),
        addresses: Vec::new(),
        api_addresses: Vec::new(),
        pod_addresses: Vec::new(),
        role: Role::Worker,
        voter: VoterPreference::Auto,
        zone: String::new(),
        pod_ranges: Vec::new(),
        leaving: false,
        reachability: Default::default(),
        labels: BTreeMap::new(),
    }
}

/// A store that applies commands in sequence.
#[derive(Default)]
struct World(State, u64);

impl World {
    fn apply(&mut self, command: Command) {
        self.1 += 1;
        let request = RequestId(self.1.into());
        self.0.apply(Entry { index: self.1, term: 1 }, &Command { request, ..command });
    }

    fn write(&mut self, ops: Vec<Op>) {
        self.apply(Command { request: RequestId(0), guards: Vec::new(), ops });
    }

    fn join(&mut self, id: u64) {
        let member = a_member(id);
        let claims =
            [(keys::id_claim(member.id), member.key.to_string()), (keys::key_claim(member.key), id.to_string())];
        let claims = claims.into_iter().map(|(name, owner)| Op::Claim { name, owner: owner.into() });
        self.write(claims.chain([put(keys::member(member.id), &member), features::report(member.id, 3)]).collect());
    }

    fn feed(&self) -> Feed {
        Feed::of(&self.0.view()).expect("the cluster exists")
    }

    fn updated(&self, known: &Feed) -> Option<Feed> {
        FeedUpdate::of(&self.0.view(), known.revision).expect("the cluster exists").apply_to(known)
    }
}

fn bootstrapped() -> World {
    let cluster = Cluster {
        id: "c".into(),
        incarnation: 0,
        pod_ranges: Vec::new(),
        service_ranges: Vec::new(),
        node_prefix: 24,
        domain: "cluster.local".into(),
        quic_overlay: true,
    };
    let mut world = World::default();
    world.apply(bootstrap(&cluster, &a_member(1), &[], RequestId(0)));
    (2..=5).for_each(|id| world.join(id));
    world
}

#[test]
fn incremental_updates_equal_full_feed() {
    let mut world = bootstrapped();
    let steps: [fn(&mut World); 5] = [
        |_| {},
        |world| world.join(6),
        |world| world.write(vec![put(keys::member(NodeId(3)), &Member { zone: "z".into(), ..a_member(3) })]),
        |world| world.apply(remove(&a_member(2), RequestId(0))),
        |world| {
            world.apply(remove(&a_member(4), RequestId(0)));
            world.join(7);
        },
    ];
    for (number, step) in steps.into_iter().enumerate() {
        let known = world.feed();
        step(&mut world);
        assert_eq!(world.updated(&known), Some(world.feed()), "step {number}");
        assert_eq!(known.advance(&world.0.view()), Some(world.feed()), "step {number}");
    }
}

#[test]
fn update_contains_only_changed_members() {
    let mut world = bootstrapped();
    let known = world.feed();
    world.join(6);
    let update = FeedUpdate::of(&world.0.view(), known.revision).expect("the cluster exists");
    assert_eq!(update.changed.members, [Arc::new(a_member(6))]);
}

#[test]
fn changed_since_lists_changes_unless_member_removed() {
    let mut world = bootstrapped();
    let first = world.feed();
    let moved = Member { zone: "z".into(), ..a_member(3) };
    world.write(vec![put(keys::member(NodeId(3)), &moved)]);
    world.join(6);
    let second = world.feed();
    assert_eq!(second.changed_since(&first), Some(vec![&moved, &a_member(6)]));
    assert_eq!(second.changed_since(&second), Some(Vec::new()));
    assert_eq!(first.changed_since(&second), None, "a member was removed");
    world.apply(remove(&a_member(2), RequestId(0)));
    assert_eq!(world.feed().changed_since(&second), None);
}

#[test]
fn newer_feed_is_not_used_as_base_for_older_view() {
    let mut world = bootstrapped();
    let view = world.0.view();
    let expect = world.feed();
    world.write(vec![put(keys::member(NodeId(3)), &Member { zone: "z".into(), ..a_member(3) })]);
    assert_eq!(world.feed().advance(&view), Some(expect));
}

#[test]
fn missed_update_requires_full_feed() {
    let world = bootstrapped();
    let known = world.feed();
    let lost = Feed { members: known.members[1..].to_vec(), ..known.clone() };
    assert_eq!(world.updated(&lost), None);
    assert_eq!(world.updated(&Feed { incarnation: 1, ..known }), None, "different incarnation");
}

#[test]
fn settings_hash_covers_everything_but_the_roster() {
    let mut world = bootstrapped();
    let before = world.feed();
    world.join(6);
    world.apply(remove(&a_member(2), RequestId(0)));

    assert_eq!(before.with_roster(world.feed().roster()), world.feed());
    assert_eq!(before.settings_hash(), world.feed().settings_hash());

    world.write(vec![put(keys::ROTATION.into(), &Rotation { started_at: 1 })]);
    assert_ne!(before.settings_hash(), world.feed().settings_hash());
}
