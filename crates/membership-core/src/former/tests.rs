//! Tests many joins and removals against a real store.

use store::{Command, Entry, Outcome, RequestId, State};

use super::*;
use crate::{Role, fixture, remove};

/// More removals than are stored individually.
const REMOVED: u64 = FOLD_THRESHOLD as u64 + 50;

fn key(id: u64) -> KeyFingerprint {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&mix(id).to_be_bytes());
    KeyFingerprint(key)
}

fn apply(state: &mut State, guards: Vec<Guard>, ops: Vec<Op>) {
    let index = state.applied().index + 1;
    let command = Command { request: RequestId(index.into()), guards, ops };
    let applied = state.apply(Entry { index, term: 1 }, &command);
    assert!(matches!(applied.outcome, Outcome::Applied { .. }), "{:?}", applied.outcome);
}

/// Builds a state in which [`REMOVED`] members joined and were removed one after another.
fn world(level: u32) -> State {
    let mut state = State::default();
    apply(&mut state, Vec::new(), vec![features::set_level(level)]);
    for id in 1..=REMOVED {
        let member = crate::Member { key: key(id), ..fixture::member(id, Role::Worker) };
        apply(&mut state, Vec::new(), crate::admit::entry(&member));
        let command = remove(&member, RequestId(0));
        apply(&mut state, command.guards, command.ops);
    }
    state
}

#[test]
fn space_is_bounded_and_no_member_is_forgotten() {
    let mut state = world(LEVEL);
    let (guards, ops) = fold(&state.view()).unwrap();
    apply(&mut state, guards, ops);

    let view = state.view();
    let mut retained: Vec<u64> = removed(&view).iter().map(|(id, _)| id.0).collect();
    retained.sort_unstable();
    assert_eq!(
        retained,
        (REMOVED - RETAINED as u64 + 1..=REMOVED).collect::<Vec<_>>(),
        "the most recent are stored individually"
    );

    assert!(fold(&view).is_none());
    for id in 1..=REMOVED {
        assert!(is_former(&view, NodeId(id), key(0)) && is_former(&view, NodeId(0), key(id)), "{id} may come back");
    }

    let unknown = (REMOVED + 1..REMOVED + 10_000).filter(|id| is_former(&view, NodeId(*id), key(*id)));
    assert_eq!(unknown.count(), 0);

    assert!(view.range("mesh/", None).count() <= RETAINED + 1, "the removal records of folded members are deleted");
}

#[test]
fn fold_from_an_outdated_view_is_rejected() {
    let mut state = world(LEVEL);
    let (guards, ops) = fold(&state.view()).unwrap();
    let outdated = Command { request: RequestId(0), guards: guards.clone(), ops: ops.clone() };
    apply(&mut state, guards, ops);

    let entry = Entry { index: state.applied().index + 1, term: 1 };
    assert!(matches!(state.apply(entry, &outdated).outcome, Outcome::Refused(_)));
}

#[test]
fn fold_keeps_the_bits_of_earlier_folds() {
    let earlier = NodeId(REMOVED + 1);
    let mut filter = Filter::default();
    filter.add(seed_of_id(earlier));

    let mut state = world(LEVEL);
    apply(&mut state, Vec::new(), vec![put_bytes(keys::FORMER.into(), filter.0)]);
    let (guards, ops) = fold(&state.view()).unwrap();
    apply(&mut state, guards, ops);

    assert!(is_former(&state.view(), earlier, key(0)));
}

#[test]
fn removal_is_seen_before_and_after_a_fold() {
    let mut state = world(LEVEL);
    let before = state.revision();
    assert!(is_removed_after(&state.view(), Revision(before.0 - 1)));
    assert!(!is_removed_after(&state.view(), before));

    let (guards, ops) = fold(&state.view()).unwrap();
    apply(&mut state, guards, ops);

    assert!(is_removed_after(&state.view(), before));
    assert!(!is_removed_after(&state.view(), state.revision()));
}

#[test]
fn does_not_fold_below_feature_level() {
    let state = world(LEVEL - 1);
    assert!(fold(&state.view()).is_none());
    assert_eq!(removed(&state.view()).len() as u64, REMOVED);
}

#[test]
fn filter_seeds_are_stable() {
    assert_eq!(seed_of_id(NodeId(7)), 7);
    assert_eq!(seed_of_key(KeyFingerprint([0x12; 32])), 0x9212_1212_1212_1212);
    assert_eq!(seed_of_key(KeyFingerprint([0xab; 32])), 0xabab_abab_abab_abab);
}

#[test]
fn filter_bits_are_stable() {
    let filter = Filter::default();
    assert_eq!(filter.bits(7).collect::<Vec<_>>(), [134615, 560106, 985597, 362512, 788003, 164918, 590409]);
}
