//! Tests admission, rejection and removal against a real store.

use store::{CommandRejection, Entry, Outcome, State};

use super::*;
use crate::member::{are_unchanged, count};
use crate::{fixture, removed};

const NOW: i64 = 1_000_000;

fn test_cluster() -> Cluster {
    Cluster {
        id: "c1".into(),
        incarnation: 0,
        pod_ranges: vec!["10.42.0.0/16".parse().unwrap()],
        service_ranges: vec!["10.43.0.0/16".parse().unwrap()],
        node_prefix: 24,
        domain: "cluster.local".into(),
        quic_overlay: true,
    }
}

fn candidate(id: u64, name: &str) -> Candidate {
    Candidate {
        id: NodeId(id),
        key: KeyFingerprint([id as u8; 32]),
        name: name.into(),
        addresses: Vec::new(),
        api_addresses: Vec::new(),
        voter: VoterPreference::Auto,
        zone: String::new(),
        labels: BTreeMap::new(),
        reachability: Reachability::default(),
        replace: false,
        token_id: "many".into(),
        token_hash: "secret".into(),
    }
}

/// A bootstrapped cluster with the tokens `many`, `once` and `old`.
struct World {
    state: State,
    index: u64,
}

impl World {
    fn new() -> Self {
        let mut world = Self { state: State::default(), index: 0 };
        let cluster = test_cluster();
        let first = Member { pod_ranges: first_pod_ranges(&cluster), role: Role::Voter, ..plain(1, "n1") };
        assert!(world.apply(bootstrap(&cluster, &first, &[("node-ca", vec![1])], RequestId(1))));

        let tokens =
            [("many", false, NOW + 1), ("once", true, NOW + 1), ("old", false, NOW), ("worker", false, NOW + 1)];
        for (id, once, expires) in tokens {
            let secret_hash = "secret".into();
            let worker = id == "worker";
            let token = TokenRecord { id: id.into(), secret_hash, created: 0, expires, once, worker, used_by: None };
            let request = RequestId(world.index as u128 + 100);
            let ops = vec![put(keys::token(id), &token)];
            assert!(world.apply(Command { request, guards: Vec::new(), ops }));
        }
        world
    }

    fn apply(&mut self, command: Command) -> bool {
        self.index += 1;
        let applied = self.state.apply(Entry { index: self.index, term: 1 }, &command);
        matches!(applied.outcome, Outcome::Applied { .. })
    }

    fn admit(&mut self, candidate: &Candidate) -> Result<Member, AdmissionError> {
        let request = RequestId(u128::from(self.index) + 1_000);
        match admit(&self.state.view(), candidate, NOW, request)? {
            Admission::AlreadyMember(member) => Ok(member),
            Admission::Admit { member, command, .. } => {
                assert!(self.apply(command));
                Ok(*member)
            }
        }
    }
}

fn plain(id: u64, name: &str) -> Member {
    Member { name: name.into(), ..fixture::member(id, Role::Worker) }
}

#[test]
fn admits_node_with_token_and_assigns_pod_range() {
    let mut world = World::new();
    let member = world.admit(&candidate(2, "n2")).unwrap();
    assert_eq!(member.pod_ranges, ["10.42.1.0/24".parse().unwrap()]);
    assert_eq!(world.admit(&candidate(2, "n2")).unwrap(), member, "joining again changes nothing");
    assert_eq!(members(&world.state.view()).len(), 2);
}

#[test]
fn rejects_invalid_candidates_with_reason() {
    let mut world = World::new();
    let token =
        |id: &str, secret: &str| Candidate { token_id: id.into(), token_hash: secret.into(), ..candidate(9, "n9") };

    assert_eq!(world.admit(&token("none", "secret")), Err(AdmissionError::UnknownToken));
    assert_eq!(world.admit(&token("many", "guess")), Err(AdmissionError::WrongSecret));
    assert_eq!(world.admit(&token("old", "secret")), Err(AdmissionError::Expired));
    let taken = AdmissionError::NameTaken { name: "n1".into(), holder: NodeId(1) };
    assert_eq!(world.admit(&candidate(9, "n1")), Err(taken));

    world.admit(&Candidate { token_id: "once".into(), ..candidate(2, "n2") }).unwrap();
    assert_eq!(world.admit(&token("once", "secret")), Err(AdmissionError::Used("n2".into())));
}

#[test]
fn are_unchanged_detects_joins_and_removals() {
    let mut world = World::new();
    let before = world.state.view();
    let count = count(&before);
    let unchanged = |world: &World| are_unchanged(&world.state.view(), before.revision(), count);
    assert!(unchanged(&world));

    let member = world.admit(&candidate(2, "n2")).unwrap();
    assert!(!unchanged(&world), "a member joined");
    let joined = world.state.view();
    assert!(are_unchanged(&joined, joined.revision(), count + 1));

    world.apply(remove(&member, RequestId(77)));
    assert!(!are_unchanged(&world.state.view(), joined.revision(), count + 1), "a member was removed");
}

#[test]
fn two_voters_cannot_use_one_token_twice() {
    let mut world = World::new();
    let once = |id, name| Candidate { token_id: "once".into(), ..candidate(id, name) };

    let view = world.state.view();
    let commands = [once(2, "n2"), once(3, "n3")].map(|c| admit(&view, &c, NOW, RequestId(c.id.0.into())).unwrap());
    let applied = commands.map(|admission| match admission {
        Admission::Admit { command, .. } => {
            world.apply(Command { request: RequestId(world.index as u128 + 500), ..command })
        }
        Admission::AlreadyMember(_) => false,
    });
    assert_eq!(applied, [true, false]);
}

#[test]
fn admission_is_rejected_if_its_view_is_outdated() {
    type Change = fn(&mut World, &Member);
    let cases: [(&str, Change, bool); 4] = [
        ("nothing changed", |_, _| {}, true),
        ("the pod range was taken", |world, _| _ = world.admit(&candidate(4, "n4")).unwrap(), false),
        ("the replaced member was removed", |world, old| assert!(world.apply(remove(old, RequestId(77)))), false),
        (
            "the token was deleted",
            |world, _| {
                let ops = vec![Op::Delete(keys::token("many"))];
                assert!(world.apply(Command { request: RequestId(77), guards: Vec::new(), ops }));
            },
            false,
        ),
    ];

    for (name, change, is_applied) in cases {
        let mut world = World::new();
        let old = world.admit(&candidate(2, "n2")).unwrap();
        let replacing = Candidate { replace: true, ..candidate(3, "n2") };
        let admission = admit(&world.state.view(), &replacing, NOW, RequestId(78));
        let Ok(Admission::Admit { command, .. }) = admission else { panic!("expected a command") };

        change(&mut world, &old);

        assert_eq!(world.apply(command), is_applied, "{name}");
    }
}

#[test]
fn only_the_same_key_may_repeat_a_join_with_a_used_token() {
    let mut world = World::new();
    let joining = Candidate { token_id: "once".into(), ..candidate(2, "n2") };
    let member = world.admit(&joining).unwrap();

    assert_eq!(world.admit(&joining), Ok(member));

    let other_key = Candidate { key: KeyFingerprint([9; 32]), ..joining };
    assert_eq!(world.admit(&other_key), Err(AdmissionError::Used("n2".into())));
}

#[test]
fn removal_blocks_id_and_key_but_frees_name_and_range() {
    let mut world = World::new();
    let member = world.admit(&candidate(2, "n2")).unwrap();
    assert!(world.apply(remove(&member, RequestId(77))));

    assert_eq!(world.admit(&candidate(2, "n2")), Err(AdmissionError::Removed(NodeId(2))));
    assert_eq!(removed(&world.state.view()), [(NodeId(2), KeyFingerprint([2; 32]))]);
    let stolen = Candidate { key: KeyFingerprint([2; 32]), ..candidate(3, "n3") };
    assert_eq!(world.admit(&stolen), Err(AdmissionError::Removed(NodeId(3))));
    assert_eq!(world.admit(&candidate(4, "n2")).unwrap().pod_ranges, member.pod_ranges);
}

#[test]
fn replace_removes_name_holder_in_same_transaction() {
    let mut world = World::new();
    world.admit(&candidate(2, "n2")).unwrap();
    world.admit(&Candidate { replace: true, ..candidate(3, "n2") }).unwrap();

    let ids: Vec<_> = members(&world.state.view()).into_iter().map(|member| member.id.0).collect();
    assert_eq!(ids, [1, 3]);
    assert_eq!(
        world.admit(&Candidate { replace: true, ..candidate(2, "n2") }),
        Err(AdmissionError::Removed(NodeId(2)))
    );
}

#[test]
fn member_that_reuses_a_pod_range_is_ranked_last_once_all_understand_ranks() {
    for (level, is_last) in [(features::RELAYS - 1, false), (features::RELAYS, true)] {
        let mut world = World::new();
        let ops = vec![features::set_level(level)];
        assert!(world.apply(Command { request: RequestId(2), guards: Vec::new(), ops }));

        let former = world.admit(&candidate(2, "n2")).unwrap();
        let older = world.admit(&candidate(3, "n3")).unwrap();
        assert!(world.apply(remove(&former, RequestId(3))));

        let joined = world.admit(&candidate(4, "n4")).unwrap();
        assert_eq!(joined.pod_ranges, former.pod_ranges);
        assert_eq!(joined.reachability.arrival > older.reachability.arrival, is_last, "level {level}");
    }
}

#[test]
fn bootstrap_happens_once() {
    let mut world = World::new();
    let command = bootstrap(&test_cluster(), &plain(5, "n5"), &[], RequestId(78));

    world.index += 1;
    let applied = world.state.apply(Entry { index: world.index, term: 1 }, &command);
    assert_eq!(applied.outcome, Outcome::Refused(CommandRejection::Guard(0)));
}

#[test]
fn token_determines_right_to_vote() {
    use VoterPreference::{Auto, Barred, Never, Prefer};
    let mut world = World::new();
    let rows = [("many", Auto, Auto), ("many", Never, Never), ("many", Barred, Never), ("worker", Prefer, Barred)];
    for ((token, preference, expected), id) in rows.into_iter().zip(10..) {
        let requesting = Candidate { token_id: token.into(), voter: preference, ..candidate(id, &format!("n{id}")) };
        assert_eq!(world.admit(&requesting).unwrap().voter, expected, "{token}, {preference:?}");
    }

    // That would reduce the number of possible voters.
    let replacing = Candidate { token_id: "worker".into(), replace: true, ..candidate(20, "n10") };
    assert_eq!(world.admit(&replacing), Err(AdmissionError::WorkerOnly("n10".into())));
    assert!(world.admit(&Candidate { name: "n13".into(), ..replacing }).is_ok(), "a worker may replace a worker");
}

#[test]
fn worker_cannot_join_with_address_of_member_or_service() {
    let mut world = World::new();
    let worker = |id, name: &str, address: &str| Candidate {
        token_id: "worker".into(),
        addresses: vec![address.parse().unwrap()],
        ..candidate(id, name)
    };

    world.admit(&worker(2, "n2", "10.0.0.2:7443")).unwrap();
    let taken = world.admit(&worker(3, "n3", "10.0.0.2:7000"));
    assert!(matches!(taken, Err(AdmissionError::Address(AddressError::Taken(..)))), "{taken:?}");

    let service = world.admit(&worker(3, "n3", "10.43.0.1:7443"));
    assert!(matches!(service, Err(AdmissionError::Address(AddressError::Reserved(..)))), "{service:?}");

    world.admit(&Candidate { replace: true, ..worker(3, "n2", "10.0.0.2:7443") }).unwrap();
}

#[test]
fn token_from_the_future_is_not_usable() {
    let token = TokenRecord {
        id: "a".into(),
        secret_hash: String::new(),
        created: 10_000,
        expires: 20_000,
        once: false,
        worker: false,
        used_by: None,
    };

    // A clock may be up to an hour behind the one that created the token.
    assert_eq!([6_399, 6_400, 19_999, 20_000].map(|now| token.usable(now)), [false, true, true, false]);
}
